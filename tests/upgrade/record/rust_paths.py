#!/usr/bin/env python3
"""Prints a `use` declaration for each public path of `troop` and `schema`. See docs/formats.md.

It reads the source of any version, without compiling it.

A path is anything that another crate can write after `use`: a module, a type, a trait, a function,
a constant, a static or a variant. Items under `cfg` are left out, because not every build has
them. So are the items that macros generate, and the contents of crates outside the workspace.
"""

import argparse
import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

# The crates that programs with their own plugins depend on.
OFFERED_CRATES = ["schema", "troop"]

COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\b[bc]?r(\#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.[^']*|[^'\\])'""",
    re.DOTALL,
)
ATTRIBUTE = re.compile(r"#!?\[(?:[^\[\]]|\[[^\[\]]*\])*\]")
ITEM = re.compile(
    r"\s*(?P<visibility>pub\b(?:\([^)]*\))?)?\s*(?:(?:async|unsafe|const(?= (?:async )?fn)) )*"
    r"(?P<kind>use|mod|struct|enum|trait|type|fn|const|static)\b\s*(?P<rest>.*)",
    re.DOTALL,
)
NAME = re.compile(r"\s*((?:r#)?\w+)")


@dataclass(frozen=True)
class Binding:
    """What a name means in a scope. A module and a function can have the same name."""

    is_public: bool
    is_value: bool = False
    scope: "Scope | None" = None


@dataclass
class Import:
    """One path of a `use` declaration. `name` is `*` for a glob."""

    path: list[str]
    name: str
    is_public: bool


@dataclass(eq=False)
class Scope:
    """A module, or an enum with its variants."""

    parent: "Scope | None" = None
    items: dict[str, list[Binding]] = field(default_factory=dict)
    imports: list[Import] = field(default_factory=list)

    def root(self) -> "Scope":
        return self.parent.root() if self.parent else self


def code(file: Path) -> str:
    """Returns a file without comments and literals, whose brackets would confuse `split`."""
    return COMMENT_OR_LITERAL.sub("", file.read_text())


def split(text: str, ends: str) -> Iterator[str]:
    """Cuts a text after each character of `ends` that is outside all brackets."""
    depth = start = 0
    for mark in re.finditer(r"[()\[\]{};,]", text):
        depth += (mark[0] in "([{") - (mark[0] in ")]}")
        if depth == 0 and mark[0] in ends:
            yield text[start : mark.end()]
            start = mark.end()
    yield text[start:]


def unconditional(text: str, ends: str) -> Iterator[str]:
    """Yields the items or variants in a text that have no `cfg`, without their attributes."""
    for item in split(text, ends):
        item, is_conditional = item.lstrip(), False
        while attribute := ATTRIBUTE.match(item):
            is_conditional |= attribute[0].startswith("#[cfg(")
            item = item[attribute.end() :].lstrip()
        if not is_conditional:
            yield item


def between_braces(text: str) -> str:
    return text[text.index("{") + 1 : text.rindex("}")]


def imports(tree: str, prefix: list[str], is_public: bool) -> Iterator[Import]:
    """Flattens the tree of a `use` declaration, such as `a::{self, b as c, d::*}`."""
    head, has_branches, _ = tree.partition("{")
    head, _, alias = head.strip(" \n,;").partition(" as ")
    segments = [segment.strip() for segment in head.split("::") if segment.strip()]
    path = prefix + segments

    if has_branches:
        for branch in split(between_braces(tree), ","):
            yield from imports(branch, path, is_public)
    elif segments:
        target = path[:-1] if path[-1] in ("self", "*") else path
        name = "*" if path[-1] == "*" else alias or target[-1]
        yield Import(target, name, is_public)


def parse_module(text: str, folder: Path, parent: Scope | None) -> Scope:
    """Reads a module and its children, whose files are in `folder`."""
    module = Scope(parent)
    for declaration in unconditional(text, ";}"):
        item = ITEM.match(declaration)
        if not item:
            continue

        kind, rest, is_public = item["kind"], item["rest"], item["visibility"] == "pub"
        if kind == "use":
            module.imports.extend(imports(rest, [], is_public))
            continue

        name, scope = NAME.findall(rest[:200])[0], None
        if kind == "mod" and "{" in rest:
            scope = parse_module(between_braces(rest), folder / name, module)
        elif kind == "mod":
            file = folder / f"{name}.rs"
            file = file if file.exists() else folder / name / "mod.rs"
            scope = parse_module(code(file), folder / name, module)
        elif kind == "enum":
            variants = map(NAME.match, unconditional(between_braces(rest), ","))
            scope = Scope(module, {variant[1]: [Binding(True)] for variant in variants if variant})

        is_value = kind in ("fn", "const", "static")
        module.items.setdefault(name, []).append(Binding(is_public, is_value, scope))
    return module


class Workspace:
    """Resolves names as the compiler does, in the crates of one source tree."""

    def __init__(self, source: Path) -> None:
        manifest = tomllib.loads((source / "Cargo.toml").read_text())
        self.folders = {"troop": source}
        for table in (manifest["workspace"]["dependencies"], manifest["dependencies"]):
            for name, dependency in table.items():
                if isinstance(dependency, dict) and "path" in dependency:
                    self.folders[name.replace("-", "_")] = source / dependency["path"]

        self.crates: dict[str, Scope] = {}
        # Imports can form cycles. These are the look-ups that are in progress.
        self.pending: set[tuple[Scope, str]] = set()

    def crate(self, name: str) -> Scope | None:
        if name in self.folders and name not in self.crates:
            folder = self.folders[name] / "src"
            self.crates[name] = parse_module(code(folder / "lib.rs"), folder, None)
        return self.crates.get(name)

    def scope_at(self, start: Scope, path: list[str]) -> Scope | None:
        """Returns the module or enum that a path names, or None if it is outside the workspace."""
        scope: Scope | None = start
        for position, name in enumerate(path):
            if scope is None:
                break
            if name in ("crate", "super", "self"):
                scope = {"crate": scope.root(), "super": scope.parent, "self": scope}[name]
                continue
            scopes = (binding.scope for binding in self.look_up(scope, name) if binding.scope)
            scope = next(scopes, None) or (self.crate(name) if position == 0 else None)
        return scope

    def imported(self, scope: Scope, path: list[str]) -> list[Binding]:
        owner = self.scope_at(scope, path[:-1]) if len(path) > 1 else None
        bindings = self.look_up(owner, path[-1]) if owner else []
        # What can't be found here is a whole crate, is generated, or is in a foreign crate.
        return bindings or [Binding(True, scope=self.scope_at(scope, path))]

    def look_up(self, scope: Scope, name: str) -> list[Binding]:
        if (scope, name) in self.pending:
            return scope.items.get(name, [])
        self.pending.add((scope, name))

        bindings = list(scope.items.get(name, []))
        for use in scope.imports:
            if use.name == name:
                for binding in self.imported(scope, use.path):
                    bindings.append(replace(binding, is_public=binding.is_public and use.is_public))

        # An item or a named import hides what a glob brings, even if it is private.
        hidden = {binding.is_value for binding in bindings}
        for globbed in self.public_globs(scope):
            for binding in self.look_up(globbed, name):
                if binding.is_public and binding.is_value not in hidden:
                    bindings.append(binding)

        self.pending.remove((scope, name))
        return bindings

    def public_globs(self, scope: Scope) -> Iterator[Scope]:
        for use in scope.imports:
            if use.name == "*" and use.is_public and (globbed := self.scope_at(scope, use.path)):
                yield globbed

    def names(self, scope: Scope) -> set[str]:
        names = {*scope.items, *(use.name for use in scope.imports)} - {"*", "_"}
        return names.union(*map(self.names, self.public_globs(scope)))

    def public_paths(self, path: str, ancestors: list[Scope]) -> Iterator[str]:
        """Yields the paths below `path`, which names the last of `ancestors`."""
        for name in self.names(ancestors[-1]):
            for binding in self.look_up(ancestors[-1], name):
                if binding.is_public:
                    yield f"{path}::{name}"
                    if binding.scope and binding.scope not in ancestors:
                        yield from self.public_paths(f"{path}::{name}", [*ancestors, binding.scope])


def paths(source: Path) -> list[str]:
    workspace, found = Workspace(source), set[str]()
    for name in OFFERED_CRATES:
        root = workspace.crate(name)
        assert root, f"the workspace has no crate {name}"
        found.update(workspace.public_paths(name, [root]))
    return sorted(found)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=Path, help="the folder with the workspace's Cargo.toml")
    for public_path in paths(parser.parse_args().source):
        print(f"use {public_path} as _;")
