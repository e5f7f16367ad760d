# SPDX-License-Identifier: Apache-2.0
"""Reading, validating and writing configuration and data files.

*   `reading_and_writing`: size-limited reads, atomic writes, encoding detection, TOML and JSON.
*   `appending`: opening and locking a file that several processes append to.
*   `yaml_tree`: a YAML parser front end that preserves line numbers.
*   `problems`: validation errors with their locations and suggested fixes.
*   `shapes`, `scalar_shapes`: declarative schemas that validate a file and generate its JSON Schema
    and reference page.
*   `directories`, `filesystems`, `symlinks`: finding source files, detecting the file system type,
    and resolving paths such as /dev/stdout.
"""
