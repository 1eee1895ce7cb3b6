import pytest

from tests.support.deployments.metrics_folder import MetricsFolder


@pytest.fixture
def folder(tmp_path) -> MetricsFolder:
    return MetricsFolder(tmp_path)
