"""Encodes and decodes the JSON that a store holds, and enforces the limits on its size and depth."""
