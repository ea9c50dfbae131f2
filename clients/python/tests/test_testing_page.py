"""The page "Test your code" shows the files that CI runs."""

import re
from pathlib import Path

PAGE = Path(__file__).parents[3] / "docs/guide/testing.md"


def test_each_block_is_the_file_that_it_links_to():
    text = PAGE.read_text()
    blocks = re.findall(r"\]\((\S+)\):\n\n```\w+\n(.*?)```", text, re.DOTALL)
    assert len(blocks) == text.count("```") // 2 > 0
    for path, block in blocks:
        assert block == (PAGE.parent / path).read_text(), path
