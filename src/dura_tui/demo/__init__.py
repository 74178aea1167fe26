"""The live shop that `dura-tui --demo` shows. Begin at `shop`, which has its tasks."""
