# SPDX-License-Identifier: Apache-2.0
"""The parts of a Grafana dashboard, which `generators.grafana` assembles.

`queries` and `checks` build PromQL. `overview` and `tables` turn it into the first screen, and
`details` into the rows below it.
"""
