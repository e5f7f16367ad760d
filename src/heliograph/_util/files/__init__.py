# SPDX-License-Identifier: Apache-2.0
"""One way to read and check the files that users bring.

- `reading_and_writing`: bytes within a limit, in the encoding that the file marks; TOML and JSON.
- `appending`: a file that several processes append to and rename, and its lock.
- `yaml_tree`: YAML as a tree in which every node knows its line.
- `problems`: what is wrong with a file, where, and the fix; many problems at once.
- `shapes`, `scalar_shapes`: descriptions of what a file may hold. They check it, and write its JSON
  Schema and its reference page.
"""
