"""The engine of data rules: it validates, masks and detects personal data by walking encoded records."""

from rivven.rules.compiled import compiled_path

__path__[:0] = compiled_path()
