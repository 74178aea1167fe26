"""The monitor's colours: a dark theme, a light theme, and a variant of each for colour-blind users.

The code names colours as terminals do (`red`, `bright_black`). A palette maps these names to its theme's
values, so that a change of theme recolours what is already on the screen. All values are among the standard
256 terminal colours, so a theme looks the same with 256 colours as with true colour. Terminals with sixteen
colours use their own values for these names. With NO_COLOR, the monitor uses only symbols, words, and bold,
dim or reversed text.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from rich.color import Color, ColorSystem
from rich.segment import Segment
from rich.style import Style
from rich.terminal_theme import TerminalTheme
from textual.app import App
from textual.color import Color as TextualColor
from textual.filter import ANSIToTruecolor, LineFilter
from textual.theme import Theme

from dura_tui.settings.config import THEMES


def _rgb(colour: str) -> tuple[int, int, int]:
    triplet = Color.parse(colour).get_truecolor()
    return (triplet.red, triplet.green, triplet.blue)


def _greys(cursor: str, faint: str) -> dict[str, str]:
    """Return the CSS variables for grey shades. Textual's own shades are not among the 256 terminal colours."""
    shades = dict.fromkeys(("cursor", "surface-lighten-1", "panel-lighten-1", "panel-lighten-2"), cursor)
    shades |= dict.fromkeys(("block-cursor-background", "block-cursor-blurred-background"), cursor)
    return {**shades, "faint": faint}


def _theme(name: str, foreground: str, colours: str, bright: str) -> tuple[Theme, TerminalTheme]:
    """Build a Textual theme and its palette of terminal colours.

    Args:
        name: The theme's name. A name that ends in "light" makes a light theme.
        foreground: The colour of plain text.
        colours: Red, green, yellow, blue, magenta, cyan and white, separated by spaces.
        bright: The bright variants of black and of these seven colours.
    """
    dark = not name.endswith("light")
    background, surface, panel, secondary, cursor = _DARK if dark else _LIGHT
    red, green, yellow, blue, _, cyan, _ = colours.split()
    theme = Theme(
        name=name,
        dark=dark,
        primary=blue,
        secondary=secondary,
        accent=cyan,
        warning=yellow,
        error=red,
        success=green,
        foreground=foreground,
        background=background,
        surface=surface,
        panel=panel,
        variables={
            "input-selection-background": f"{blue} {35 if dark else 25}%",
            "block-cursor-foreground": foreground,
            "text-error": red,
            **_greys(cursor, bright.split()[0]),
        },
    )
    black = background if dark else foreground
    names = [_rgb(colour) for colour in (black, *colours.split())]
    return theme, TerminalTheme(
        _rgb(background), _rgb(foreground), names, [_rgb(name) for name in bright.split()]
    )


_DARK: Final = ("#121212", "#1c1c1c", "#262626", "#5f87af", "#3a3a3a")
_LIGHT: Final = ("#ffffff", "#eeeeee", "#e4e4e4", "#5f87af", "#d0d0d0")

OURS: Final = {
    theme.name: (theme, palette)
    for theme, palette in (
        _theme(
            "dura-dark",
            "#d0d0d0",
            "#d75f5f #5faf87 #d7af5f #5fafff #af87d7 #5fd7d7 #d0d0d0",
            "#8a8a8a #ff8787 #87d7af #ffd787 #87d7ff #d7afff #87ffff #eeeeee",
        ),
        _theme(
            "dura-light",
            "#262626",
            "#af0000 #00875f #875f00 #005faf #875fd7 #005f5f #4e4e4e",
            "#6c6c6c #d70000 #00875f #875f00 #0087d7 #875fd7 #008787 #262626",
        ),
        _theme(
            "dura-safe-dark",
            "#e4e4e4",
            "#d7875f #5fffaf #ffd75f #87afd7 #af5fff #87d7d7 #e4e4e4",
            "#949494 #ffaf87 #87ffd7 #ffff87 #afd7ff #d787ff #afffff #ffffff",
        ),
        _theme(
            "dura-safe-light",
            "#121212",
            "#5f0000 #005f87 #875f00 #0000d7 #8700af #005f5f #3a3a3a",
            "#6c6c6c #870000 #0087af #875f00 #0000ff #8700d7 #008787 #121212",
        ),
    )
}
"""The monitor's themes by name, each with its palette."""


def palette_of(theme: Theme) -> TerminalTheme:
    """Return a theme's palette of terminal colours. Textual's own themes get our dark or light palette."""
    if theme.name in OURS:
        return OURS[theme.name][1]
    return OURS[THEMES[0] if theme.dark else THEMES[1]][1]


def after(name: str) -> str:
    """Return the name of the theme that follows `name`, or of our first theme if `name` is not one of ours."""
    place = THEMES.index(name) if name in THEMES else -1
    return THEMES[(place + 1) % len(THEMES)]


class Colourless(LineFilter):
    """Removes all colours, so that the terminal uses its default ones. Grey text becomes dim."""

    def apply(self, segments: list[Segment], background: TextualColor) -> list[Segment]:  # noqa: ARG002
        return [Segment(text, style and _without_colour(style), control) for text, style, control in segments]


@lru_cache(8192)
def _without_colour(style: Style) -> Style:
    kept = style.without_color
    if style.color is not None and style.color.name == "bright_black":
        kept += Style(dim=True)
    return kept + Style.from_meta(style.meta) if style.meta else kept


_BLACK: Final = 0
_BLUE: Final = 4
_GREY: Final = 8


class Sixteen(LineFilter):
    """A filter for terminals with sixteen colours, which replaces colours that would be unreadable."""

    def apply(self, segments: list[Segment], background: TextualColor) -> list[Segment]:  # noqa: ARG002
        return [Segment(text, style and _of_sixteen(style), control) for text, style, control in segments]


@lru_cache(8192)
def _of_sixteen(style: Style) -> Style:
    if style.bgcolor is None or style.color is None or style.color == style.bgcolor:
        return style
    text, ground = (each.downgrade(ColorSystem.STANDARD).number for each in (style.color, style.bgcolor))
    if style.color.number == _BLUE and ground in (_BLACK, _GREY):
        # Replace blue on a dark background, because many consoles draw it too dark to read.
        return style + (Style(color="white", bold=False) if style.reverse else Style(color="cyan"))
    if text == ground:
        return style + Style(color="white" if ground == _GREY else "bright_black")
    return style


_COLOURLESS: Final = Colourless()
_SIXTEEN: Final = Sixteen()


_recolouring: Final = lru_cache(ANSIToTruecolor)


class ThemedApp(App[None]):
    """A Textual app that uses the monitor's themes, or no colours if NO_COLOR is set."""

    def begin_with_theme(self, name: str) -> None:
        """Set the initial theme. Assigning to `theme` instead would make Textual parse all styles a second time."""
        for theme, _ in OURS.values():
            self.register_theme(theme)
        self.set_reactive(App.theme, name)
        self.set_class(self.current_theme.dark, "-dark-mode", update=False)
        self.set_class(not self.current_theme.dark, "-light-mode", update=False)
        self.set_class(self.console.color_system == "standard", "-sixteen", update=False)
        self.stylesheet.set_variables(self.get_css_variables())

    def get_theme_variable_defaults(self) -> dict[str, str]:
        """Return defaults for the CSS variables that our styles use and Textual's own themes lack."""
        return _greys(*(("#3a3a3a", "#8a8a8a") if self.current_theme.dark else ("#d0d0d0", "#6c6c6c")))

    @property
    def ansi_theme(self) -> TerminalTheme:
        """The palette that maps the sixteen terminal colour names to the current theme's colours."""
        return palette_of(self.current_theme)

    def get_line_filters(self) -> Sequence[LineFilter]:
        """Return the output filters that map colour names to the theme's colours, or that remove all colours."""
        if self.no_color:
            return (_COLOURLESS,)
        recolours = _SIXTEEN if self.console.color_system == "standard" else _recolouring(self.ansi_theme)
        return [
            recolours if isinstance(each, ANSIToTruecolor) else each for each in super().get_line_filters()
        ]

    def next_theme(self) -> None:
        self.theme = after(self.theme)
