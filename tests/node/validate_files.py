"""Usage: validate_files.py SCHEMA FILE...

Checks a JSON Schema, and prints a line for each file that doesn't fit it, with the place of its first error.
Of a page in Markdown, it checks the examples that are declarative files.
"""

import json
import re
import sys
from pathlib import Path

import jsonschema
import yaml

STARTS_OF_FILES = ("_format_version", "plugins:", "services:", "routes:", "consumers:")

schema = json.loads(Path(sys.argv[1]).read_text())
jsonschema.Draft7Validator.check_schema(schema)
validator = jsonschema.Draft7Validator(schema)
for path in map(Path, sys.argv[2:]):
    texts = [path.read_text()]
    if path.suffix == ".md":
        blocks = re.findall(r"^```yaml\n(.*?)^```", texts[0], re.DOTALL | re.MULTILINE)
        texts = [block for block in blocks if block.startswith(STARTS_OF_FILES)]
    for text in texts:
        if error := next(validator.iter_errors(yaml.safe_load(text)), None):
            print(path.name, error.json_path)
