# SPDX-License-Identifier: Apache-2.0
"""Generates a draft device file from a vendor's register tables."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from heliograph import EMPTY
from heliograph._tools.importers.common_names import common_names, common_units
from heliograph._tools.importers.headings import Overrides, Role, heading_key, missing_name_heading
from heliograph._tools.importers.row_interpretation import parse_rows
from heliograph._tools.importers.sheets import Sheet, TableError, read_sheets
from heliograph._tools.importers.table_entries import (
    UNTYPED_ASSUMPTION,
    Header,
    TableEntry,
    unique_names,
)
from heliograph._util.files.reading_and_writing import MAX_BYTES
from heliograph.modboss._object_types import BITS, OBJECT_TYPES, ObjectType
from heliograph.modboss._schemas.schema import Schema
from heliograph.modboss.errors import SchemaError

FIRST_ADDRESS: Final = "first_address"
WORD_ORDER: Final = "word_order"

DRAFT_NOTICE: Final = "This file is a draft: compare its readings with the device's display."
WRITE_NOTICE: Final = "Check each writable address in the device's manual before you write to it"
UNCONFIRMED_KEY: Final = "unconfirmed"
"""The key that keeps a draft with warnings from loading until the user deletes it."""

_CANDIDATE_MEANINGS: Final[dict[object, str]] = {
    0: "if the table lists the addresses that are sent",
    1: "if the table counts from 1",
    40_001: "if 40001 is the first holding register",
    "big": "if the high word comes first",
    "little": "if the low word comes first",
}

_MAX_MODICON_START: Final = 100
"""A table in Modicon notation is expected to start this close to 30000 or 40000."""

_MODICON_PREFIXES: Final[dict[int, ObjectType]] = {
    1: "discrete_input",
    3: "input_register",
    4: "holding_register",
}

_MAX_SCALE_FACTOR_DISTANCE: Final = 100
"""Maximum distance in registers to a scale factor, because one request must cover both."""

_MAX_OVERLAPS: Final = 3
_MAX_OVERLAP_FRACTION: Final = 0.1
"""A few overlapping rows are typos, but more than both limits suggest a misread column."""

_MAX_DESCRIPTION_LENGTH: Final = 500
"""Longer descriptions are truncated, because a merged cell is repeated for each of its rows."""

_NEEDS_YAML_ESCAPE: Final = re.compile(r"[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
# Without quotes, what the user keeps of `0 or 1` is a number.
_PLAIN_SCALAR: Final = re.compile(r"[A-Za-z][\w./%-]*(?: [\w./%-]+)*|\d+(?: or \d+)+", re.ASCII)
_PARTIAL_CODEC: Final = re.compile("u?int(?:8|24)")
_MULTI_REGISTER_CODEC: Final = re.compile("(?:u?int|float)(?:24|32|48|64)")


@dataclass(frozen=True, slots=True)
class Proposal:
    """A draft device file, with its assumptions and open questions."""

    name: str
    mappings: Sequence[dict[str, Any]]
    """Arguments for `Schema.from_mappings`."""
    options: dict[str, Any]
    """The options of the schema."""
    open_options: dict[str, Sequence[Any]]
    """Candidates for the options that the table leaves open, with the most likely one first."""
    guesses: Sequence[str]
    left_out: Sequence[str]
    """The rows that produced no mapping, with the reasons."""
    review_notes: dict[str, str] = field(default_factory=dict)
    """Notes for the user to review, by mapping name."""
    unused: Sequence[str] = ()
    """The headings of ignored columns."""
    headers: Sequence[Header] = ()
    """The role of every column. A header that repeats with the same roles is listed once."""
    reserved_rows: int = 0
    """The number of rows in `left_out` that the table marks as reserved."""
    overlapping_rows: int = 0
    """The number of rows in `left_out` that start inside another value."""
    has_conflicting_orders: bool = False
    """Whether the text around the tables specifies both word orders."""
    ambiguous_titles: Sequence[str] = ()
    """The titles that name several object types, above rows that specify none."""
    descriptions: dict[str, str] = field(default_factory=dict)
    """The table's descriptions and remarks, by mapping name."""
    doubtful_names: Sequence[str] = ()
    """The mappings whose value is in doubt, which are commented out in the file."""

    @property
    def option_questions(self) -> list[str]:
        """A message for each open option that explains how to decide it."""
        questions = []
        for option, candidates in self.open_options.items():
            choices = [f"{value} {_CANDIDATE_MEANINGS[value]}" for value in candidates]
            questions.append(f"{option}: keep {', or '.join(choices)}")
        return questions

    @property
    def writable_names(self) -> list[str]:
        """The names of the values that the file allows writing."""
        return [mapping["name"] for mapping in self.mappings if "mode" in mapping]

    @property
    def warnings(self) -> list[str]:
        """Reasons to distrust the file: doubtful columns, contradictions and unreadable rows."""
        messages = _column_warnings(self.headers)
        messages += [
            f"the text {title!r} names several register types; check the type of the rows below it"
            for title in self.ambiguous_titles
        ]
        failed_rows = len(self.left_out) - self.reserved_rows
        if failed_rows > len(self.mappings):
            messages.append(
                f"most table rows were not understood ({failed_rows} of "
                f"{failed_rows + len(self.mappings)}), so the imported values may not be "
                "registers; copy only the register table into a spreadsheet, and import that"
            )
        if self.overlapping_rows > max(_MAX_OVERLAPS, _MAX_OVERLAP_FRACTION * len(self.mappings)):
            messages.append(
                f"{self.overlapping_rows} rows start inside another value, so the sizes and types "
                "may be wrong; if a column holds the vendor's type codes, replace them with "
                "names such as S16"
            )
        if self.has_conflicting_orders:
            messages.append(
                "the text specifies both word orders; set `word_order` for the values that differ"
            )
        return list(dict.fromkeys(messages))

    def schema(self, **options: Any) -> type[Schema]:
        """Build the schema, optionally overriding some options."""
        return Schema.from_mappings(self.name, self.mappings, **{**self.options, **options})

    def with_resolved_options(self, resolved: dict[str, Any], reasons: Sequence[str]) -> Proposal:
        """Return a copy in which the open options in `resolved` are resolved."""
        open_options = {
            option: candidates
            for option, candidates in self.open_options.items()
            if option not in resolved
        }
        guesses = [*reasons, *self.guesses]
        return replace(
            self, options={**self.options, **resolved}, open_options=open_options, guesses=guesses
        )

    def dumps(self) -> str:
        """Return the device file as YAML. It doesn't load while it has open questions."""
        remarks = [DRAFT_NOTICE]
        if self.writable_names:
            remarks.append(f"{WRITE_NOTICE}.")
        remarks += [f"Guessed: {guess}" for guess in self.guesses]
        if self.unused:
            remarks.append(f"Not used: the columns {', '.join(map(repr, self.unused))}")
        remarks += [f"Uncertain: {question}" for question in self.option_questions]
        remarks += [f"Warning: {warning}" for warning in self.warnings]
        options = dict(self.options)
        for option, candidates in self.open_options.items():
            options[option] = " or ".join(map(str, candidates))
        if self.warnings:
            options = {UNCONFIRMED_KEY: "delete this line to accept the warnings above", **options}
        contents = (
            self.name,
            remarks,
            options,
            self.mappings,
            self.review_notes,
            set(self.doubtful_names),
        )
        text = device_file(*contents, descriptions=self.descriptions)
        # Comments must not make the file too large to load.
        return text if len(text.encode(errors="replace")) <= MAX_BYTES else device_file(*contents)


def _column_warnings(headers: Sequence[Header]) -> list[str]:
    """Return one warning for each column in doubt, in the tables that have addresses."""
    columns = [
        column
        for header in headers
        if any("address" in column.roles for column in header.columns)
        for column in header.columns
    ]
    warnings: dict[object, str] = {}
    for column in columns:
        if not column.reason:
            continue
        key = heading_key(column.heading)
        warning = column.warning
        # `--column` would also change the role of the other column.
        if any(
            heading_key(other.heading) == key and other.roles != column.roles for other in columns
        ):
            warning += "; first rename it, because another column has the same heading"
        warnings.setdefault((key, column.roles), warning)
    return list(warnings.values())


def device_file(
    name: str,
    remarks: Sequence[str],
    options: Mapping[str, Any],
    mappings: Sequence[dict[str, Any]],
    review_notes: Mapping[str, str] = EMPTY,
    commented_out: Collection[str] = (),
    *,
    descriptions: Mapping[str, str] = EMPTY,
) -> str:
    """Format a device file as YAML.

    `review_notes` holds review notes by mapping name, which are emitted as trailing comments.
    Each of the `descriptions` becomes a comment above its mapping.
    """
    lines = [f"schema: {inline_yaml(name)}"]
    lines += [_format_comment(remark) for remark in remarks]
    lines += [f"{option}: {inline_yaml(value)}" for option, value in options.items()]
    for kind in OBJECT_TYPES:
        rows = [mapping for mapping in mappings if mapping["type"] == kind]
        if rows:
            lines.append(f"{kind}s:")
        for row in rows:
            other_options = {
                key: value for key, value in row.items() if key not in {"name", "type"}
            }
            if description := descriptions.get(row["name"]):
                lines.append("  " + _format_comment(f"Table: {description}"))
            note = review_notes.get(row["name"])
            remark = "  " + _format_comment(f"Uncertain: {note}") if note else ""
            prefix = "  # " if row["name"] in commented_out else "  "
            lines.append(
                f"{prefix}{inline_yaml(row['name'])}: {inline_yaml(other_options)}{remark}"
            )
    return "\n".join(lines) + "\n"


def _format_comment(text: str) -> str:
    """Format text as a YAML comment, which a line break or a control character would corrupt."""
    printable = "".join(character if character.isprintable() else " " for character in text)
    return f"# {' '.join(printable.split())}"


def _quote(text: str) -> str:
    """Quote a string, escaping the characters that JSON allows but YAML doesn't."""
    return _NEEDS_YAML_ESCAPE.sub(
        lambda match: f"\\u{ord(match[0]):04x}", json.dumps(text, ensure_ascii=False)
    )


def inline_yaml(value: Any) -> str:
    """Format a value as single-line YAML, falling back to JSON syntax."""
    if isinstance(value, dict):
        return (
            "{"
            + ", ".join(f"{inline_yaml(key)}: {inline_yaml(item)}" for key, item in value.items())
            + "}"
        )
    if isinstance(value, str):
        is_plain_scalar = _PLAIN_SCALAR.fullmatch(value)
        reserved = value.lower() in {"null", "true", "false", "yes", "no", "on", "off", "y", "n"}
        return value if is_plain_scalar and not reserved else _quote(value)
    if isinstance(value, tuple):  # the first and the last bit
        return "-".join(map(str, value))
    return json.dumps(value)


def propose(
    path: str | Path, sheets: Collection[str] = (), roles: Mapping[str, Role] = EMPTY
) -> Proposal:
    """Generate a draft device file from a workbook, a CSV file or a plain-text table.

    All sheets of a workbook are read unless `sheets` selects some. `roles` overrides the roles of
    columns, by heading.
    """
    overrides = {heading_key(heading): role for heading, role in roles.items()}
    read = read_sheets(path, overrides)
    if unknown := {*sheets} - {sheet.name for sheet in read}:
        sheet_names = ", ".join(repr(sheet.name) for sheet in read)
        raise TableError(
            f"{path} has no sheet {', '.join(map(repr, unknown))}; there are {sheet_names}"
        )
    selected = [sheet for sheet in read if not sheets or sheet.name in sheets]
    tables = [parse_rows(sheet, overrides) for sheet in selected]
    headers = _distinct_headers([header for table in tables for header in table.headers])
    _check_headings_exist(path, roles, headers)
    # If two sheets list the same registers, the one that declares types takes precedence.
    tables.sort(key=lambda table: UNTYPED_ASSUMPTION in table.guesses)
    entries = [entry for table in tables for entry in table.entries]
    if not entries:
        _check_names_exist(path, selected, overrides)
        raise TableError(
            f"{path} has no table with addresses; tidy it in a spreadsheet: add one header row, "
            "such as 'Address,Name,Type,Unit', keep one device with one register per row, replace "
            "type codes with names such as U16, and save it as .csv or .xlsx; if it already has a "
            "header row, pass --column HEADING=address and --column HEADING=name; in plain text, "
            "commas, semicolons, tabs or several spaces must separate the columns"
        )
    guesses = dict.fromkeys(guess for table in tables for guess in table.guesses)
    left_out = [omission for sheet in tables for omission in sheet.left_out]
    options: dict[str, Any] = {}
    open_options: dict[str, Sequence[Any]] = {}
    _convert_modicon_numbers(entries, guesses)
    _infer_addressing(
        entries,
        options,
        open_options,
        guesses,
        uses_protocol_addresses=any(entry.has_protocol_address for entry in entries)
        or any(table.skips_address_zero for table in tables),
    )
    word_orders = {order for table in tables for order in table.word_orders}
    _infer_word_order(entries, options, open_options, word_orders)
    mappings, review_notes = _build_mappings(entries)
    for mapping in mappings:
        if "flags" in mapping and _ALARM.search(mapping["name"]):
            mapping["alarm_above"] = 0
            guesses[f"the bits of {mapping['name']} are alarms, which a gateway raises"] = None
    unused = [*dict.fromkeys(heading for table in tables for heading in table.unused)]
    name = Path(path).stem
    proposal = Proposal(
        name,
        mappings,
        options,
        open_options,
        list(guesses),
        left_out,
        review_notes,
        unused,
        headers,
        reserved_rows=sum(table.reserved_rows for table in tables),
        has_conflicting_orders=len(word_orders) > 1 and WORD_ORDER in open_options,
        ambiguous_titles=[title for table in tables for title in table.ambiguous_titles],
        descriptions={
            mapping["name"]: _describe_entry(entry)
            for mapping, entry in zip(mappings, entries, strict=True)
        },
        doubtful_names=[
            mapping["name"]
            for mapping, entry in zip(mappings, entries, strict=True)
            if entry.is_in_doubt
        ],
    )
    return _drop_invalid(proposal)


def _describe_entry(entry: TableEntry) -> str:
    """Return an entry's description and remarks, except for the text that supplied its name."""
    redundant = {"", *entry.title.split(" ; ")}
    text = "; ".join(part for part in entry.notes.split(" ; ") if part not in redundant)
    if len(text) > _MAX_DESCRIPTION_LENGTH:
        return f"{text[:_MAX_DESCRIPTION_LENGTH]}..."
    return text


def _distinct_headers(headers: list[Header]) -> list[Header]:
    """Drop the repetitions of a header, which many manuals print on every page."""
    by_columns: dict[object, Header] = {}
    for header in headers:
        by_columns.setdefault(header.columns, header)
    return list(by_columns.values())


def _check_headings_exist(path: str | Path, wanted: Collection[str], headers: list[Header]) -> None:
    """Raise `TableError` if the user assigned a role to a heading that no table has."""
    headings = {
        heading_key(column.heading): column.heading
        for header in headers
        for column in header.columns
    }
    for heading in wanted:
        if headings and heading_key(heading) not in headings:
            available = ", ".join(map(repr, headings.values()))
            raise TableError(f"{path} has no column {heading!r}; there are {available}")


def _check_names_exist(path: str | Path, sheets: list[Sheet], overrides: Overrides) -> None:
    """Raise `TableError` if a row would be a header if one of its columns had the names."""
    for sheet in sheets:
        if (heading := missing_name_heading(sheet.rows, overrides)) is not None:
            raise TableError(
                f"{path} has addresses, but no column of names; if {heading!r} has the names, "
                f"pass --column {shlex.quote(f'{heading}=name')}"
            )


_ALARM: Final = re.compile("alarm|(?<!de)fault|error|warning")


def _infer_word_order(
    entries: list[TableEntry],
    options: dict[str, Any],
    open_options: dict[str, Sequence[Any]],
    declared: Collection[str | None],
) -> None:
    """Set the schema's word order, and keep per-entry orders only where they differ."""
    multi_register = [
        entry for entry in entries if _MULTI_REGISTER_CODEC.fullmatch(entry.codec or "")
    ]
    orders = {entry.options.get(WORD_ORDER) for entry in multi_register}
    if len(orders) == 1 and None not in orders:
        declared = orders
    if declared == {"little"}:
        options[WORD_ORDER] = "little"
    elif len(declared) != 1 and None in orders:
        open_options[WORD_ORDER] = ("big", "little")
    schema_order = options.get(WORD_ORDER, "big")
    for entry in entries:
        for option, default in ((WORD_ORDER, schema_order), ("byte_order", "big")):
            if entry.options.get(option) == default and option not in open_options:
                del entry.options[option]
        if WORD_ORDER in entry.options and entry not in multi_register:
            del entry.options[WORD_ORDER]


def _modicon_object_type(address: int) -> ObjectType:
    """Return the object type that a five- or six-digit number in Modicon notation implies."""
    return _MODICON_PREFIXES.get(int(f"{address:05}"[0]), "coil")


def _is_modicon(entries: list[TableEntry]) -> bool:
    """Return whether the addresses look like Modicon notation, in which 40001 is register 0."""
    addresses = [entry.address for entry in entries]
    prefixes = _modicon_prefixes(addresses)
    if not (prefixes <= {0, 1, 3, 4} and prefixes & {3, 4}):
        return False
    block_size = _modicon_block_size(addresses)
    numbers = [address % block_size for address in addresses if address >= 10_000]
    if 0 in numbers:
        return False
    if max(addresses) > 0xFFFF:
        return True  # these cannot be protocol addresses
    return min(numbers) < _MAX_MODICON_START and all(
        entry.object_type in {None, _modicon_object_type(entry.address)} for entry in entries
    )


def _modicon_block_size(addresses: list[int]) -> int:
    return 10_000 if max(addresses) < 100_000 else 100_000


def _modicon_prefixes(addresses: list[int]) -> set[int]:
    block_size = _modicon_block_size(addresses)
    return {address // block_size for address in addresses}


def _fits_modicon_prefix(entry: TableEntry) -> bool:
    """Return whether an address could be a five-digit Modicon number of the entry's object type."""
    prefix, number = divmod(entry.address, 10_000)
    if number == 0 or prefix not in {0, *_MODICON_PREFIXES}:
        return False
    return entry.object_type in {None, _modicon_object_type(entry.address)}


def _widen_modicon_numbers(entries: list[TableEntry], guesses: dict[str, None]) -> None:
    """Rewrite 40001 as 400001 if the table needs six digits for its high registers."""
    if all(entry.address < 100_000 for entry in entries):
        return
    five_digit = [entry for entry in entries if _fits_modicon_prefix(entry)]
    # Unless registers have five digits too, 16385 may be the coil 016385.
    if all(_modicon_object_type(entry.address) in BITS for entry in five_digit):
        return
    guesses["five- and six-digit numbers are mixed, so 40001 is the same as 400001"] = None
    for entry in five_digit:
        prefix, number = divmod(entry.address, 10_000)
        entry.address = prefix * 100_000 + number


def _convert_modicon_numbers(entries: list[TableEntry], guesses: dict[str, None]) -> None:
    """Convert the tables in Modicon notation, if others in the file have protocol addresses."""
    others = [entry for entry in entries if not entry.has_protocol_address]
    numbered = [entry for entry in others if entry.address >= 10_000]
    if not numbered or len(others) == len(entries) or not _is_modicon(numbered):
        return
    guesses[f"numbers such as {numbered[0].address} count from 1 within their register type"] = None
    _widen_modicon_numbers(numbered, guesses)
    block_size = _modicon_block_size([entry.address for entry in numbered])
    for entry in numbered:
        entry.object_type = entry.object_type or _modicon_object_type(entry.address)
        entry.address = entry.address % block_size - 1


def _infer_addressing(
    entries: list[TableEntry],
    options: dict[str, Any],
    open_options: dict[str, Sequence[Any]],
    guesses: dict[str, None],
    *,
    uses_protocol_addresses: bool,
) -> None:
    """Infer each entry's object type and the table's address numbering (`first_address`)."""
    lowest = min(entry.address for entry in entries)
    modicon = not uses_protocol_addresses and _is_modicon(entries)
    if modicon and lowest > 0:
        _widen_modicon_numbers(entries, guesses)
    addresses = [entry.address for entry in entries]
    may_be_modicon = max(addresses) > 10_000 and all(map(_fits_modicon_prefix, entries))
    has_untyped_entries = any(entry.object_type is None for entry in entries)
    if modicon and has_untyped_entries and len(_modicon_prefixes(addresses)) > 1:
        guesses["the first digit of an address indicates the register type"] = None
    for entry in entries:
        if modicon and (entry.object_type is None or entry.address > 0xFFFF):
            entry.object_type = _modicon_object_type(entry.address)
            if entry.object_type in BITS and entry.options.keys() & {"unit", "scale"}:
                entry.add_review_note(
                    f"the register type, since the address suggests {entry.object_type}"
                )
    if any(entry.object_type is None for entry in entries):
        guesses["registers are holding registers, since the table does not specify a type"] = None
        for entry in entries:
            entry.object_type = entry.object_type or "holding_register"
    first = 400_001 if max(addresses) > 0xFFFF else 40_001
    if modicon and lowest == 0:
        guess = (
            f"addresses are sent as listed, since one of them is 0; if {first} means the first "
            f"holding register, set `{FIRST_ADDRESS}: {{holding_registers: {first}}}`, and "
            "likewise for the other types"
        )
        guesses[guess] = None
    if uses_protocol_addresses or lowest == 0:
        return
    if modicon:
        if max(addresses) > 0xFFFF:
            options[FIRST_ADDRESS] = first
            return
        # This may be Modicon notation, but some devices really have such protocol addresses.
        open_options[FIRST_ADDRESS] = (first, 0, 1)
        options[FIRST_ADDRESS] = first
    elif may_be_modicon and all(map(_fits_modicon_prefix, entries)):  # now with default types
        open_options[FIRST_ADDRESS] = (0, 1, first)
    else:
        open_options[FIRST_ADDRESS] = (0, 1)
        if may_be_modicon:
            guess = (
                "an address's first digit is not its register type; if it is, add a 'Function' "
                f"column with the function codes, and set `{FIRST_ADDRESS}: {first}`"
            )
            guesses[guess] = None


def _build_mappings(entries: list[TableEntry]) -> tuple[list[dict[str, Any]], dict[str, str]]:
    mappings = []
    review_notes = {}
    units = [entry.options.get("unit") for entry in entries]
    names = common_names(unique_names(entries), units)
    for name, entry in zip(names, entries, strict=True):
        if note := common_units(name, entry.options, entry.codec or "uint16"):
            entry.add_review_note(note)
        if entry.factor is not None:
            # The scale may name another value. Use the nearest, because sections repeat names.
            nearby = [
                (abs(other.address - entry.address), candidate)
                for candidate, other in zip(names, entries, strict=True)
                if other.title.lower() == entry.factor.lower()
                and other.object_type == entry.object_type
            ]
            is_near = nearby and min(nearby)[0] < _MAX_SCALE_FACTOR_DISTANCE
            if entry.factor_is_exponent and is_near and not str(entry.codec).endswith("[]"):
                entry.options["scale_factor"] = min(nearby)[1]
                entry.options.pop("mode", None)  # computed values are read-only
            else:
                entry.add_review_note(f"the scale, which the table lists as {entry.factor!r}")
        if entry.review_notes:
            review_notes[name] = "; ".join(entry.review_notes)
        mapping: dict[str, Any] = {
            "name": name,
            "type": entry.object_type,
            "address": entry.address,
        }
        if entry.object_type in {"coil", "discrete_input"}:
            mapping["codec"] = "boolean"
            if "mode" in entry.options:
                mapping["mode"] = entry.options["mode"]
        else:
            mapping["codec"] = entry.codec
            if entry.codec in {"text", "bytes", "bcd"} or str(entry.codec).endswith("[]"):
                mapping["count"] = entry.count
            mapping |= entry.options
        states = entry.options.get("enum") or entry.options.get("flags") or {}
        if entry.object_type in {"input_register", "discrete_input"} or (
            len({*states.values()}) < len(states)  # duplicate labels make writes ambiguous
        ):
            mapping.pop("mode", None)
        if entry.title.lower().replace(" ", "_") != name:
            mapping["description"] = entry.title
        mappings.append(mapping)
    return mappings, review_notes


def _drop_invalid(proposal: Proposal) -> Proposal:
    """Drop invalid or overlapping mappings and unusable scale factors, and record the reasons."""
    left_out = list(proposal.left_out)
    occupants: dict[tuple[str, int, int | None], dict[str, Any]] = {}
    valid: dict[str, dict[str, Any]] = {}
    overlapping_rows = 0
    bit_rows = {(row["type"], row["address"]) for row in proposal.mappings if "bit" in row}
    for mapping in proposal.mappings:
        name = mapping["name"]
        # Omit the scale factor, which would extend the mapping over the registers in between.
        standalone = _without_scale_factor(mapping)
        try:
            built = Schema.from_mappings("row", [standalone], **proposal.options).mappings[name]
        except SchemaError as error:
            left_out.append(f"{name}: {error.faults[0].text}")
            continue
        slots = [(built.object_type, address, mapping.get("bit")) for address in built.addresses]
        if occupant := next((occupants[slot] for slot in slots if slot in occupants), None):
            left_out.append(f"{name}: it overlaps {occupant['name']}")
            if occupant["address"] != mapping["address"]:
                overlapping_rows += 1
            continue
        listed = range(mapping["address"], mapping["address"] + built.address_count)
        has_bit_rows = any((mapping["type"], address) in bit_rows for address in listed)
        if has_bit_rows and _PARTIAL_CODEC.fullmatch(mapping["codec"]):
            if not built.readable:
                left_out.append(f"{name}: it is write-only, and would clear its register's bits")
                continue
            mapping.pop("mode", None)  # a write would clear the register's other bits
        occupants |= dict.fromkeys(slots, mapping)
        valid[name] = mapping

    review_notes = {name: note for name, note in proposal.review_notes.items() if name in valid}
    usable_factors = {
        name
        for name, mapping in valid.items()
        if "scale_factor" not in mapping and mapping.get("mode") != "w"
    }
    doubtful_names = set(proposal.doubtful_names)
    for name, mapping in valid.items():
        factor = mapping.get("scale_factor")
        if factor is not None and factor not in usable_factors:
            valid[name] = _without_scale_factor(mapping)
            note = f"the scale, since its scale factor {factor} cannot be used"
        elif factor in doubtful_names:
            note = f"its scale factor {factor}"
        else:
            continue
        doubtful_names.add(name)
        review_notes[name] = f"{review_notes[name]}; {note}" if name in review_notes else note
    return replace(
        proposal,
        mappings=list(valid.values()),
        left_out=left_out,
        review_notes=review_notes,
        overlapping_rows=overlapping_rows,
        doubtful_names=[name for name in valid if name in doubtful_names],
    )


def _without_scale_factor(mapping: dict[str, Any]) -> dict[str, Any]:
    return {option: value for option, value in mapping.items() if option != "scale_factor"}
