# SPDX-License-Identifier: Apache-2.0
"""Finds secrets by their names and formats, without knowing any catalog.

From the narrowest to the widest, this package offers:

*   `urls.is_secret`, which classifies a name against the only list of secret names;
*   `urls.redact_declared`, for the URLs in a declared field or a metric tag;
*   `urls.redacted_urls`, for URL attributes;
*   `scanner.SecretScanner`, for messages and the values that no catalog declares.

`catalog._redaction` decides where these apply.
"""
