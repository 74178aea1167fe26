"""Lets the hundreds of apps that the tests start share their parsed CSS. Textual keeps it for one app only."""

from __future__ import annotations

from typing import Any

from textual.css.model import RuleSet
from textual.css.stylesheet import Stylesheet


def share_parsed_rules() -> None:
    parse = Stylesheet._parse_rules
    by_variables: dict[object, dict[object, list[RuleSet]]] = {}

    def parse_once(sheet: Stylesheet, css: str, **options: Any) -> list[RuleSet]:
        parsed = by_variables.setdefault(tuple(sheet._variables.items()), {})
        key = (css, *options.items())
        if key not in parsed:
            parsed[key] = parse(sheet, css, **options)
        return parsed[key]

    Stylesheet._parse_rules = parse_once
    # By identity, like Textual's own, which is a Python function that it calls for every rule and widget.
    RuleSet.__hash__ = object.__hash__
