"""A site whose clock a test moves, and on which it plays the worker."""

from tests.support.deployments.scene import (
    Scene,  # noqa: F401
    make_service,  # noqa: F401
)
