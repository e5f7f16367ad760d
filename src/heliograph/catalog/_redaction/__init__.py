# SPDX-License-Identifier: Apache-2.0
"""Decides what is redacted where. `heliograph._secret_patterns` recognizes the secrets.

This table is the whole policy. No destination shows a field that a catalog marks as sensitive, and
every destination masks the passwords and secret parameters of URLs.

| destination | value | undeclared | declared |
| --- | --- | --- | --- |
| export, handlers, log lines | name | withheld if secret | withheld if a credential |
| | text | all rules | certain rules |
| | container | all rules | all rules |
| snapshot's `repr` | name | withheld if secret | withheld if a credential |
| | text, container | all rules | all rules |
| live page, `collect` | name | withheld if secret | withheld if secret |
| | text, container | all rules | all rules |
| metric tags, span names | any | only URLs | only URLs |
| baggage | any | unchanged, even URLs | unchanged, even URLs |

*   A *secret* name suggests a secret, like `token` or `session_id`. A *credential's* name leaves no
    doubt, like `password`, and its field needs `sensitivity: public` to be shown. The names in
    `HELIOGRAPH_ALLOW_NAMES` are neither.
*   *All rules* are those of `SecretScanner.text`, which also mask secret names and sensitive keys
    at any depth. They apply to messages, statuses, exceptions and the `repr` of objects too.
*   The *certain rules* only mask `name=value` with a secret name, JSON Web Tokens and PEM keys.
*   `HELIOGRAPH_REDACT_SECRETS=false` leaves the first destination with sensitive fields and URLs.

The destinations are implemented by:

*   `ExportRedactor`, for spans and log records, including the length limit of other libraries;
*   `HandlerRedactor`, for the built-in handlers;
*   `BoundRules`, for bound fields in all of these, in log lines and in baggage;
*   `formatted_lines`, for what a `logging` formatter has made of a record;
*   `DisplayRedactor`, for the live page and `heliograph collect`;
*   `SecretScanner.fields` and `redacted_repr`, for snapshots, whose streams know no catalog;
*   `metrics._series.redaction`, for metrics, whose definitions are in a higher layer.

In addition, `sensitive_values` finds the values of sensitive fields that an exception quotes.
"""
