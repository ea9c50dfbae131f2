"""The section "Tests" of each package's README shows the files that CI runs."""

import re
from pathlib import Path

import pytest

CLIENTS = Path(__file__).parents[2]


@pytest.mark.parametrize("language", ["python", "go", "java", "typescript", "rust"])
def test_each_block_is_the_file_that_it_links_to(language):
    text = (CLIENTS / language / "README.md").read_text().split("\n## Tests\n")[1].split("\n## ")[0]
    blocks = re.findall(r"\]\((\S+)\):\n\n```\w+\n(.*?)```", text, re.DOTALL)
    assert len(blocks) == text.count("```") // 2 > 0
    for path, block in blocks:
        assert block == (CLIENTS / language / path).read_text(), path
