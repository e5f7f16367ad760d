# SPDX-License-Identifier: Apache-2.0
"""The length of the generated alert rules, and the cost of evaluating them."""
