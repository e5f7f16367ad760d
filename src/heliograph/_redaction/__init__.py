# SPDX-License-Identifier: Apache-2.0
"""Finds secrets by their names and formats, without knowing any catalog.

From the narrowest to the widest, this package offers:

*   `url_redaction.is_secret`, which classifies a name against the only list of secret names;
*   `url_redaction.redact_declared`, for the URLs in a declared field or a metric tag;
*   `url_redaction.redacted_urls`, for URL attributes;
*   `values.ValueRedactor`, for messages and the values that no catalog declares.

`catalog._redaction.export_redaction` decides where these apply to the export and to the built-in
handlers.
"""
