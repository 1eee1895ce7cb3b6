"""The members of the compose specification, by the part of the file in which they are.

docs/reference/compose-fields.md says for each what becomes of it. Everything else in a compose file is a mistake.
"""

from typing import Final


def _split_names(text: str) -> frozenset[str]:
    return frozenset(text.split())


ROOT: Final = _split_names("version name include services models networks volumes secrets configs")
SERVICE: Final = _split_names(
    """annotations attach blkio_config build cap_add cap_drop cgroup cgroup_parent command configs container_name
    cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset credential_spec
    depends_on deploy develop device_cgroup_rules devices dns dns_opt dns_search domainname entrypoint env_file
    environment expose extends external_links extra_hosts gpus group_add healthcheck hostname image init ipc isolation
    label_file labels links logging mac_address mem_limit mem_reservation mem_swappiness memswap_limit models
    network_mode networks oom_kill_disable oom_score_adj pid pids_limit platform ports post_start pre_start pre_stop
    privileged profiles provider pull_policy pull_refresh_after read_only restart runtime scale secrets security_opt
    shm_size stdin_open stop_grace_period stop_signal storage_opt sysctls tmpfs tty ulimits use_api_socket user
    userns_mode uts volumes volumes_from working_dir"""
)
BUILD: Final = _split_names(
    """additional_contexts args cache_from cache_to context dockerfile dockerfile_inline entitlements extra_hosts
    isolation labels network no_cache no_cache_filter platforms privileged provenance pull sbom secrets shm_size ssh
    tags target ulimits"""
)
DEPLOY: Final = _split_names(
    "endpoint_mode labels mode placement replicas resources restart_policy rollback_config update_config"
)
HEALTHCHECK: Final = _split_names("disable interval retries start_interval start_period test timeout")
VOLUME: Final = _split_names("driver driver_opts external labels name")
NETWORK: Final = _split_names(
    "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name"
)
FILE: Final = _split_names("content driver driver_opts environment external file labels name template_driver")
