"""Packages of plug-ins in the form that an installer leaves, in a folder for the module path."""

from pathlib import Path


def write_package(site: Path, module: str, source: str, entry_points: str) -> Path:
    """Writes a package with one module, and returns `site`."""
    info = site / f"{module}-1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {module}\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(entry_points)
    (site / f"{module}.py").write_text(source)
    return site
