"""The monitor's views, each of which shows one list or page.

To start quickly, the monitor imports all but the overview only after it has drawn the first screen. Begin at
`view`.
"""
