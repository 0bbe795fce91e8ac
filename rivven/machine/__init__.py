"""State machines: pure decisions, journaled events, and the runners that connect them to time and disk.

Nothing here knows what any particular state machine decides.
"""
