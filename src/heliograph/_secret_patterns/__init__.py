# SPDX-License-Identifier: Apache-2.0
"""Finds secrets by their names and formats. `catalog._redaction` decides where that applies.

*   `scanner` is the entry point, for strings and the values that contain them.
*   `urls` has the only list of secret names, and the rules for URLs. Standalone modules embed it.
*   `text`, `named_values` and `json_text` have the rules for free text and for JSON, and `clues`
    lets most text skip them.
*   `truncation` keeps a length limit from making a secret unrecognizable.
"""
