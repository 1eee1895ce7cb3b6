"""Which way is better for a metric, and which metric ranks runs by default. Both follow from its name."""

import re
from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from typing import Final


class Goal(StrEnum):
    """The end of a metric's range at which the better runs are."""

    LOWEST = "lowest"
    HIGHEST = "highest"


LOWER_IS_BETTER: Final = (
    *("loss", "losses", "logloss", "crossentropy", "nll", "perplexity", "ppl", "bpc", "bpb"),
    *("cost", "regret"),
    *("error", "err", "mse", "rmse", "mae", "mape", "msle", "wer", "cer", "fid", "lpips", "brier"),
)
# Those that sum up a model best come first.
HIGHER_IS_BETTER: Final = (
    *("fitness", "map", "accuracy", "acc", "f1", "auc", "auroc", "auprc", "ap"),
    *("miou", "iou", "dice", "bleu"),
    *("rouge", "psnr", "ssim", "r2", "mcc", "ndcg", "mrr", "pearson", "spearman", "correlation", "match"),
    *("reward", "rewards", "rew", "return", "returns", "success", "score"),
    *("top1", "top5", "precision", "recall"),
)
# These make a figure about a metric, or its opposite: loss_scale, reward_std, neg_mean_squared_error.
MODIFIERS: Final = frozenset(
    {"std", "var", "variance", "scale", "weight", "coef", "norm", "time", "count", "neg"}
)
VALIDATION_WORDS: Final = frozenset({"val", "valid", "validation", "eval", "dev"})
# Ultralytics has its validation figures below `metrics/`.
ULTRALYTICS_PREFIX: Final = "metrics/"


def split_name_words(name: str) -> list[str]:
    """Return the words of a name in lower case. `valLoss` has two, and `mAP50` one."""
    return re.findall(r"[a-z0-9]+", re.sub(r"(?<=[a-z]{2})(?=[A-Z])", " ", name).lower())


def _collect_words(name: str) -> set[str]:
    """Return the words of a curve's name, each also without a number at its end. The label of its file is left out."""
    words = split_name_words(name.rpartition(": ")[2])
    return {*words, *(word.rstrip("0123456789") for word in words)}


@lru_cache(maxsize=1024)
def guess_goal(name: str) -> Goal | None:
    """Return which way is better for a metric with a usual name, such as `val_loss`, or else None."""
    words = _collect_words(name)
    if words & MODIFIERS:
        return None
    if words.intersection(LOWER_IS_BETTER):  # before the others, because of dice_loss and top1_error
        return Goal.LOWEST
    return Goal.HIGHEST if words.intersection(HIGHER_IS_BETTER) else None


def choose_default_metric(run_counts: Mapping[str, int]) -> str:
    """Return the metric that says most about a model, given how many runs have each. Empty if none has a goal."""
    most = max(run_counts.values(), default=0)
    telling = (*HIGHER_IS_BETTER, *LOWER_IS_BETTER)

    def rank(name: str) -> tuple[bool, bool, bool, int, int]:
        words = {*_collect_words(name), *split_name_words(name)}
        is_validation = bool(words & VALIDATION_WORDS) or ULTRALYTICS_PREFIX in name
        # dice_loss is a loss, although dice is a score.
        own_words = words.intersection(LOWER_IS_BETTER) or words
        position = next(position for position, word in enumerate(telling) if word in own_words)
        # mAP50-95 is the main figure beside mAP50. Otherwise the shorter name is the total: loss, not box_loss.
        length = 0 if "95" in words else len(name)
        return 2 * run_counts[name] < most, not is_validation, "test" not in words, position, length

    return min(filter(guess_goal, run_counts), key=rank, default="")
