"""Puts the product's own sentences into the words of its pages.

Reasons and timeline lines are stored, sent by other sites and read by programs, so they keep the mission's terms.
A page rewrites them when it shows them. Quoted text and the keys of a file stay as they are.
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final

from dmsweb.pages.wording.rules.inner_names import hide_inner_names
from node.pages.rules.states import get_state_label

_QUOTED: Final = re.compile(r"""(`[^`]*`|"[^"]*"|(?<!\w)'[^']*'(?!\w))""")
# A term stands alone: it is no part of a name, an image, a path or a key.
_BEGIN: Final = r"(?<![\w./:=~$-])"
_END: Final = r"(?![\w/=-]|[.:]\S)"
# Alone, "node" may be a program or an image.
_BEFORE_NODE: Final = "the|this|that|a|no|its|their|another|other|each|every|any|one|whose|host|worker|or|and"

_SENTENCES: Final = (
    (r"^provisioning$", "starting"),
    (r"^shutting down$", "stopping"),
    (r"^the deployment has another version by now: (?:retiring|stopping) ", "the new version replaces "),
    # Earlier releases have stored these words.
    (r"\bits successor is\b", "the new one is"),
    (r": retiring ", ": stopping "),
    (r"^worker started$", "the machine is online"),
    (r"^executor docker (can|cannot) be used", r"this machine \1 run containers"),
    (r"^executor vm (can|cannot) be used", r"this machine \1 run virtual machines"),
    (r"^executor process (can|cannot) be used", r"this machine \1 run programs without a container"),
    # A container's init and each layer of its runtime add a "failed" of their own.
    (r"\bexec (\S+) failed: ", r"\1: "),
    (r"(?:failed to create (?:shim task|shim|task for container)|(?:OCI runtime|runc) create failed): ", ""),
    (r"^queued: ", "waiting: "),
    (r"^shutdown (?=because|requested)", "stop "),
    (r"^asking for bids again$", "looking for a machine again"),
    (r"^placing the workload again$", "looking for a machine again"),
    (r" bids for \d+ nodes?$", " has capacity"),
    (r"^committing on ", "reserving capacity on "),
    (r"^committed \d+ allocations?$", "capacity is reserved"),
    (r"^committed for ", "capacity is reserved for "),
    (r"^\d+ allocations? started$", "everything has started"),
    (r"^all allocations have completed$", "everything has finished"),
    (r"^(\S+) completed\b", r"\1 finished"),
    (r"not placed: ", "no machine fits: "),
    (
        r"this site has no token that allows it to call /dms/deployment/request there",
        "it does not lend to this site",
    ),
    (r"\bshut (it|them) down\b", r"stop \1"),
    (r"\braise allocations\.([\w-]+)\.resources\.ram\.size", r"give \1 more memory"),
    (r"\braise allocations\.([\w-]+)\.resources\.disk\.size", r"give \1 more disk"),
    (r"\braise allocations\.([\w-]+)\.max_runtime", r"give \1 a longer max_runtime"),
    (_BEGIN + r"here\.(?=[A-Za-z0-9])", ""),
    (_BEGIN + r"node\d+\.(?=\w[\w-]*+(?!/|[.:]\w))", ""),  # but node1.lab.example is the name of a host
)
_TERMS: Final = (
    ("an ensemble node", "a group"),
    ("ensemble node(s?)", r"group\1"),
    ("an ensemble", "a deployment"),
    ("ensemble(s?)", r"deployment\1"),
    ("an allocation", "a service"),
    ("allocation(s?)", r"service\1"),
    ("an orchestrator", "a managing site"),
    ("orchestrator(s?)", r"managing site\1"),
    (f"({_BEFORE_NODE}) node", r"\1 machine"),
    ("nodes", "machines"),
    ("onboarded", "offered"),
)
_RULES: Final = tuple(
    (re.compile(pattern), replacement)
    for pattern, replacement in (
        *_SENTENCES,
        *((_BEGIN + term + _END, replacement) for term, replacement in _TERMS),
    )
)
_STATUS: Final = re.compile(r"\b(while|is|was) (Preparing|Committing|Provisioning|ShuttingDown|Completed)\b")
# A sentence may begin with the name of a person, a service or a machine. So only these first words get a capital.
_FIRST_WORDS: Final = re.compile(
    "(?:a|an|the|this|that|these|it|its|they|their|there|you|your|no|not|none|nothing|nobody|all|both|each|every|"
    "everything|everybody|anybody|somebody|something|another|only|too|with|without|if|when|to|at|in|on|for|of|"
    "submitted|starting|stopping|running|waiting|looking|reserving|capacity is|containers have|version|volume|"
    # A hint begins with a verb, and so may the name of a task.
    "(?:add|ask|choose|delete|enter|give|leave|look|make|name|open|remove|say|set|start|stop|try|use|wait|write)"
    "(?! (?:is|has|may|started|finished|failed|ended|stopped)))"
    "(?=[ :]|$)"
)
_SERVICE_IN_GROUP: Final = re.compile(_BEGIN + r"([\w-]+)\.([\w-]+)(?![\w/=-]|\.\S)")


def capitalize_unless_name(text: str) -> str:
    """Return a sentence with a capital letter, unless it may begin with a name."""
    return text[:1].upper() + text[1:] if _FIRST_WORDS.match(text) else text


def strip_group_prefixes(text: str, groups: Container[str]) -> str:
    """Return a sentence that calls the services in `groups` by their own names: `web` for `node1.web`."""
    return _SERVICE_IN_GROUP.sub(lambda match: match[2] if match[1] in groups else match[0], text)


def translate_to_ui_terms(text: str) -> str:
    """Return a sentence of the product with the terms of the pages."""
    parts = _QUOTED.split(text)
    parts[::2] = map(_apply_rules, parts[::2])
    return "".join(parts)


def _apply_rules(text: str) -> str:
    text = hide_inner_names(text)
    for pattern, replacement in _RULES:
        text = pattern.sub(replacement, text)
    return _STATUS.sub(lambda match: f"{match[1]} {get_state_label(match[2]).lower()}", text)
