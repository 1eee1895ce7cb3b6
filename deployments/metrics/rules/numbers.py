"""Numbers as programs and people write them into a metrics file."""

import re
import unicodedata
from typing import Final

# Keras writes NA for a metric that an epoch did not compute.
MISSING_VALUES: Final = frozenset({"", "-", "na", "n/a", "none", "null"})
# A printed tensor, NumPy scalar or list of one number.
WRAPPED_NUMBER: Final = re.compile(r"(?:tensor|array|np\.\w+)?[(\[]+([^,()\[\]]+)\]*(?:, ?\w+=.*)?\)?")
GROUPED_BY_COMMAS: Final = re.compile(r"[-+]?[1-9]\d{0,2}(,\d{3})+(\.\d+)?")
GROUPED_BY_POINTS: Final = re.compile(r"[-+]?[1-9]\d{0,2}(\.\d{3})+(,\d+)?")
GROUPED_BY_SPACES: Final = re.compile(r"[-+]?\d{1,3}(\s\d{3})+([.,]\d+)?")
DECIMAL_COMMA: Final = re.compile(r"[-+]?\d+,\d+([eE][-+]?\d+)?")


def has_decimal_comma(cell: str, delimiter: str) -> bool:
    """Say whether a cell shows that its file has decimal commas. In a comma-separated file, "1,234" does not."""
    if delimiter == "," and GROUPED_BY_COMMAS.fullmatch(cell):
        return False
    return "," in cell and bool(DECIMAL_COMMA.fullmatch(cell) or GROUPED_BY_POINTS.fullmatch(cell))


def parse_number(cell: str, *, decimal_comma: bool = False) -> float | None:
    """Return the number in a cell, which may be NaN or infinite. Return None if there is none."""
    if decimal_comma and GROUPED_BY_POINTS.fullmatch(cell):
        cell = cell.replace(".", "")
    try:
        return float(cell.replace(",", ".") if decimal_comma else cell)
    except ValueError:
        cell = unicodedata.normalize("NFKC", cell)
    if wrapped := WRAPPED_NUMBER.fullmatch(cell):
        cell = wrapped[1]
    elif GROUPED_BY_COMMAS.fullmatch(cell):
        cell = cell.replace(",", "")
    elif GROUPED_BY_SPACES.fullmatch(cell):
        cell = "".join(cell.split())
    cell = cell.removesuffix("%")
    try:
        return float(cell.replace(",", ".") if decimal_comma else cell)
    except ValueError:
        return None


def format_value(value: float) -> str:
    """Return a metric with four significant digits, or all digits of a large count."""
    return f"{value:,.0f}" if 1e3 <= abs(value) < 1e9 else f"{value:.4g}"
