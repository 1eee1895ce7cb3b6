"""The keys of instances, and the ids that people see of them.

The first instance of an allocation has the allocation's id as its key, and a later one `<id>~<round>`. The ledger and
other rows hold keys. For people and programs the id alone means the instance that serves now.
"""

# No later instance has the first round.
FIRST_ROUND = "1"


def to_public_allocation_id(key: str) -> str:
    """Return the id of the allocation to which an instance belongs."""
    return key.partition("~")[0]


def to_instance_id(key: str) -> str:
    """Return the id that means this instance, also after another one has replaced it."""
    return key if "~" in key else f"{key}~{FIRST_ROUND}"
