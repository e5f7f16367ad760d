# SPDX-License-Identifier: Apache-2.0
"""The process lifecycle: forks, child processes, graceful shutdown and the process resource."""
