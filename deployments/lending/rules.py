"""The meters of the page "Lending", which show the use of an offer."""

from dataclasses import dataclass

from node.pages.rules.formats import format_core_number, format_gib


@dataclass(frozen=True, slots=True)
class LendingMeter:
    """One offered resource, with the parts that guests and this site's own people hold."""

    label: str
    unit: str  # "cores", "GiB" or empty
    offered: int
    lent: int
    own: int

    def format_amount(self, value: int) -> str:
        """Return an amount without its unit."""
        return (
            format_core_number(value)
            if self.unit == "cores"
            else format_gib(value)
            if self.unit
            else str(value)
        )

    @property
    def text(self) -> str:
        """The sentence beside the meter."""
        unit = " GiB" if self.unit == "GiB" else ""
        own = f" · {self.format_amount(self.own)} yours" if self.own else ""
        return f"{self.format_amount(self.lent)} of {self.format_amount(self.offered)}{unit} lent{own}"

    @property
    def widths(self) -> tuple[float, float]:
        """The lent and the own part, in percent. A version and its successor may both count, so they are cut off."""
        lent = min(100.0, 100 * self.lent / self.offered)
        return round(lent, 2), round(min(100 - lent, 100 * self.own / self.offered), 2)
