"""English prose from the manuals on this machine. No paragraph appears twice."""

import html
import pydoc_data.topics
import re
import shutil
import subprocess
import sysconfig
from collections.abc import Iterator
from pathlib import Path


def rust_books() -> Iterator[str]:
    if not shutil.which("rustc"):
        return
    root = subprocess.check_output(["rustc", "--print", "sysroot"], text=True).strip()
    for book in sorted(Path(root).glob("share/doc/rust/html/*/print.html")):
        for paragraph in re.findall(r"<p>(.*?)</p>", book.read_text("utf-8"), re.DOTALL):
            yield html.unescape(re.sub(r"<[^>]+>", "", paragraph))


def python_manuals() -> Iterator[str]:
    yield from pydoc_data.topics.topics.values()
    for module in sorted(Path(sysconfig.get_path("stdlib")).rglob("*.py")):
        if "site-packages" not in module.parts:
            source = module.read_text("utf-8", errors="ignore")
            yield from re.findall(r'"""(.*?)"""', source, re.DOTALL)
            for comment in re.findall(r"(?:^[ \t]*#.*\n)+", source, re.MULTILINE):
                yield comment.replace("#", "")


def paragraphs(file: Path | None) -> Iterator[str]:
    sources = [[file.read_text("utf-8")]] if file else [rust_books(), python_manuals()]
    for source in sources:
        for text in source:
            yield from re.split(r"\n\s*\n", text)


def is_prose(paragraph: str) -> bool:
    plain = len(re.findall(r"[A-Za-z ,.]", paragraph))
    return len(paragraph) > 60 and plain > 0.9 * len(paragraph)


def prose(length: int, file: Path | None) -> str:
    """So many ASCII characters, from the file if there is one."""
    found: dict[str, None] = {}
    total = 0
    for paragraph in paragraphs(file):
        paragraph = " ".join(paragraph.encode("ascii", "ignore").decode().split())
        if paragraph not in found and is_prose(paragraph):
            found[paragraph] = None
            total += len(paragraph) + 1
        if total > length:
            return "\n".join(found)[:length]
    raise SystemExit(
        f"found only {total:,} of {length:,} bytes of English: "
        "run `rustup component add rust-docs`, or name a longer file with --text"
    )
