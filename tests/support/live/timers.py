"""Settings that shorten the timers of a running site."""

QUICK_TIMERS = {
    # Lost terminals are found soon, though not those of a web process that pauses.
    "DMS_EXEC_LOST_S": "12",
    "DMS_EXEC_RECHECK_S": "0.4",
    # Workloads that use too much memory are noticed soon. To look every second would keep a processor busy.
    "DMS_ALLOCATION_SAMPLE_S": "3",
    # A built image is listed soon, so that it can go with its module.
    "DMS_IMAGE_LOOK_S": "5",
    "DMS_ONBOARD_MIN_PERCENT": "1",
    "DMS_DOWNLOAD_HOSTS": "127.0.0.1",
}
COPY_TIMERS = {"DMS_RESULTS_COPY_S": "2", "DMS_RESULTS_SETTLE_S": "0.5", "DMS_DISK_CHECK_S": "1"}
