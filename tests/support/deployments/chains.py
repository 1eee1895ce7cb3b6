"""Submit deployments that wait for each other, and advance them."""

from django.conf import settings

from deployments.chains.release import advance_waiting_work
from deployments.chains.selectors import list_due_waiters
from tests.support.bundles import store_bundle
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service
from workers.results.chained import apply_results_to_upload, bundle_results
from workers.uploads.store import BundleStore

PREPARE = factories.make_ensemble({"job": make_service(more={"results": ["/out"]}) | {"type": "task"}})
RESULTS = {"Name": "prepare", "Results": "/in"}


def make_web_ensemble(image="web:1", **params):
    return factories.make_ensemble({"web": make_service(image, **params)})


def get_bundle_store(scene):
    return BundleStore.for_owner(settings.DMS_HOME.root, scene.alice.did)


def submit_after(scene, name, tree, *after):
    return scene.ask("new", Name=name, Ensemble=tree, After=list(after))["EnsembleID"]


def advance_chain(scene, key):
    scene.key = key
    advance_waiting_work(
        key,
        lambda allocation: False,
        lambda owner, sources: store_bundle(get_bundle_store(scene), "made"),
        apply_results_to_upload,
    )
    scene.work()


def make_job(image="job:1", **params):
    return factories.make_ensemble(
        {"job": make_service(image, more={"results": ["/out"]}, **params) | {"type": "task"}}
    )


def advance(scene, key, gather=bundle_results):
    if key in list_due_waiters():
        advance_waiting_work(key, lambda allocation: False, gather, apply_results_to_upload)
    scene.key = key
    scene.work()
    return scene.row
