"""Supplies on which everybody draws, such as connections or threads: each may hold half of what the others leave.

So the first to come gets half of a supply, the next a quarter, and there is always something for one more, until very
many hold their whole part at once. The rule needs no setting for each person, and nobody's part lies idle.
"""

from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal

# A holder is a person, or a group and its member, such as another site and one of its people. The members of
# a group divide its part by the same rule. The empty holder is the site itself, which may use everything.
Holder = tuple[Hashable, ...]
Release = Callable[[], None]


def compute_holder_limit(total: int, others: int) -> int:
    """Return how much of a supply one holder may have, while the others hold so much."""
    return max(0, total - others + 1) // 2


class Holdings:
    """How much each holder has of one supply. The caller guards it against other threads."""

    def __init__(self) -> None:
        self._held: Counter[Holder] = Counter()

    def add(self, holder: Holder, amount: int = 1) -> None:
        """Count an amount for the holder and their groups; a negative one takes it back."""
        for length in range(len(holder) + 1):
            self._held[holder[:length]] += amount
            if not self._held[holder[:length]]:
                del self._held[holder[:length]]

    def count_held(self, holder: Holder) -> int:
        """Return how much the holder has."""
        return self._held[holder]

    def compute_limit(self, holder: Holder, total: int) -> int:
        """Return how much the holder may have now."""
        for length in range(len(holder)):
            total = compute_holder_limit(
                total, self._held[holder[:length]] - self._held[holder[: length + 1]]
            )
        return total

    def has_capacity(self, holder: Holder, total: int) -> bool:
        """Return whether the holder may have one more."""
        return self.count_held(holder) < self.compute_limit(holder, total)


@dataclass(slots=True)
class Supply:
    """A supply whose size is the number called `setting`. `what` is its plural, and the rest is for its refusal.

    `require_capacity` is for what the database counts. `capabilities.limits.supplies` counts what processes hold.
    """

    what: str
    setting: str
    code: str
    hint: str
    status: int = 429
    shown: Callable[[int], str] = str

    @property
    def total(self) -> int:
        """The size of the supply."""
        return int(getattr(NUMBERS, self.setting))

    def require_capacity(self, *, own: int, used: int, wanted: int = 1) -> None:
        """Raise Refusal unless a holder who has `own` may have more. `used` is what all have together."""
        limit = compute_holder_limit(self.total, used - own)
        if own + wanted > limit:
            raise self.build_refusal(own, limit)

    def build_refusal(self, own: int, limit: int) -> Refusal:
        """Return the refusal for a holder who has `own` and may have `limit`."""
        variable = f"DMS_{self.setting.upper()}"
        detail = (
            f"{self.what}: you have {self.shown(own)}, and your part is {self.shown(limit)}. The site has "
            f"{self.shown(self.total)} ({variable}), and each may use half of what the others leave"
        )
        return Refusal(self.code, detail, status=self.status, hint=self.hint, setting=variable)
