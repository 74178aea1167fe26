"""Lets the hundreds of apps that the tests start share their parsed CSS, and the rules that match each widget.

Textual keeps both for one app only.
"""

from typing import Any

from textual.css.model import RuleSet
from textual.css.stylesheet import Stylesheet
from textual.dom import DOMNode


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


def share_matches() -> None:
    """Match a widget against the rules only if no widget was matched before that is alike in all that they can name."""
    apply = Stylesheet.apply
    by_rules: dict[tuple[int, ...], dict[object, Any]] = {}

    def apply_known(sheet: Stylesheet, node: DOMNode, *, animate: bool = False, cache: object = None) -> None:
        rules = sheet.rules
        if vars(sheet).get("matched_rules") is not rules:
            # The ids stay valid, since `share_parsed_rules` keeps every rule.
            sheet.matched_rules, sheet.matches = rules, by_rules.setdefault(tuple(map(id, rules)), {})
        app, *widgets = node.css_path_nodes
        key = (_description(app), *app.get_pseudo_classes(), *map(_description, widgets))
        known = sheet.matches.get(key)
        if known is None:
            # Textual leaves this empty if the rules depend on the widget's siblings or descendants.
            found: dict[object, Any] = {}
            apply(sheet, node, animate=animate, cache=found)
            for values in found.values():
                sheet.matches[key] = values, node._has_hover_style
            return
        values, node._has_hover_style = known
        node._has_focus_within = node._has_order_style = node._has_odd_or_even = False
        sheet.replace_rules(node, values, animate=animate)
        sheet._process_component_classes(node)

    Stylesheet.apply = apply_known


def _description(node: DOMNode) -> object:
    return type(node), node._id, frozenset(node._classes), node._pseudo_classes_cache_key
