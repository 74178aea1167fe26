"""Carries out a run of an async function."""
