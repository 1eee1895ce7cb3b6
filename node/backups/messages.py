"""Requests and responses about the site's backups. The names of secret members keep them out of the audit log."""

from datetime import datetime

from pydantic import Field

from node.actors.rules.message import Message


class BackupSettingsRequest(Message):
    """The settings to change. A field that is left out keeps its value."""

    address: str | None = Field(
        None, alias="Address", description="/a/folder, s3:https://HOST/BUCKET or sftp://USER@HOST/FOLDER."
    )
    key: str | None = Field(
        None,
        alias="Password",
        max_length=500,
        description="The repository's key. Default: the site makes one.",
    )
    access_key: str | None = Field(None, alias="AccessKey", max_length=500, description="For S3.")
    secret_key: str | None = Field(None, alias="SecretKey", max_length=500, description="For S3.")
    region: str | None = Field(None, alias="Region", max_length=100, description="For S3, if it needs one.")
    ssh_key: str | None = Field(
        None, alias="PrivateKey", max_length=20_000, description="For SFTP: an SSH key without a passphrase."
    )
    host_key: str | None = Field(
        None, alias="HostKey", max_length=20_000, description="For SFTP: the public key of the server."
    )
    schedule: str | None = Field(
        None, alias="Schedule", description="0 3 * * * at first, or as in: every 6h. Empty: only on request."
    )
    time_zone: str | None = Field(None, alias="TimeZone", max_length=64, description="UTC at first.")
    keep_daily: int | None = Field(None, alias="KeepDaily", ge=0, le=1000, description="7 at first.")
    keep_weekly: int | None = Field(None, alias="KeepWeekly", ge=0, le=1000, description="4 at first.")
    keep_monthly: int | None = Field(None, alias="KeepMonthly", ge=0, le=1000, description="6 at first.")


class BackupSettings(Message):
    """The place and the times of backups, without the key and the credentials."""

    address: str = Field(alias="Address")
    schedule: str = Field(alias="Schedule")
    time_zone: str = Field(alias="TimeZone")
    words: str = Field(alias="Words", description="The schedule for people.")
    keep_daily: int = Field(alias="KeepDaily")
    keep_weekly: int = Field(alias="KeepWeekly")
    keep_monthly: int = Field(alias="KeepMonthly")
    backup_at: datetime | None = Field(None, alias="NextBackup")
    proof_at: datetime | None = Field(None, alias="NextProof")


class BackupRunItem(Message):
    """A backup or a restore test."""

    id: int = Field(alias="ID")
    kind: str = Field(alias="Kind", description="`backup`, or `proof` for a restore test.")
    state: str = Field(alias="State", description="wanted, running, done or failed.")
    summary: str = Field(alias="Summary", description="Its present step, or its result.")
    faults: list[str] = Field(alias="Faults")
    created_at: datetime = Field(alias="CreatedAt")
    ended_at: datetime | None = Field(None, alias="EndedAt")


class BackupStatusResponse(Message):
    """The state of the site's backups."""

    settings: BackupSettings | None = Field(
        None, alias="Settings", description="Absent until they are set up."
    )
    trouble: str = Field(alias="Trouble", description="The reason why the site is not safe; empty if it is.")
    saved_at: datetime | None = Field(
        None, alias="SavedAt", description="The time of the site's newest snapshot."
    )
    last_backup: BackupRunItem | None = Field(
        None, alias="LastBackup", description="The last one that has ended."
    )
    last_proof: BackupRunItem | None = Field(
        None, alias="LastProof", description="The last one that has ended."
    )
    runs: list[BackupRunItem] = Field(alias="Runs", description="The newest backups and restore tests.")


class BackupSettingsResponse(BackupStatusResponse):
    """The state after a change."""

    key: str = Field(
        alias="Password", description="The key, if the site has just made it. Keep it on another machine."
    )
    left_behind: str = Field(
        "",
        alias="LeftBehind",
        description="The backups that people can no longer restore, because the repository is another.",
    )


class BackupRemoveResponse(BackupStatusResponse):
    """The state after the end of the backups."""

    left_behind: str = Field(
        "", alias="LeftBehind", description="The backups that people can no longer restore."
    )
