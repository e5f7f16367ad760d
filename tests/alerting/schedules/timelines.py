# SPDX-License-Identifier: Apache-2.0
"""Timelines of scheduled work, with the alerts that each one should cause.

Times are in seconds since the rules were loaded.
"""

from itertools import pairwise
from typing import NamedTuple

MINUTE = 60
HOUR = 3600
DAY = 86_400

# The outcomes of a run.
OK = "ok"
RAISES = "raises"
ERROR = "error"  # the span's result is an `Error`
OPEN = "open"  # the span never ends


class Job(NamedTuple):
    """A job's schedule, and the interval at which it is exported and its rules are evaluated."""

    span: str
    every: int = DAY
    grace: int = 2 * HOUR
    step: int = 30 * MINUTE
    task: str = ""
    retired: str = ""


SYNC = Job("sync", 5 * MINUTE, 5 * MINUTE, MINUTE)
BACKUP = Job("backup")
ARCHIVE = Job("archive")  # has one timeline, so that no other service reports it
REINDEX = Job("reindex", grace=5 * HOUR, retired="old")
PAYROLL = Job("payroll", 3 * DAY, step=HOUR)  # on weekdays
INVOICE = Job("invoice", 31 * DAY, 36 * HOUR, 12 * HOUR)
DUMP = Job("task", task="dump")
REPORT = Job("task", 6 * HOUR, task="report")
PRUNE = Job("chore", task="prune")
VACUUM = Job("chore", task="vacuum")
JOBS = (SYNC, BACKUP, ARCHIVE, REINDEX, PAYROLL, INVOICE, DUMP, REPORT, PRUNE, VACUUM)


class Run(NamedTuple):
    job: Job
    start: int
    outcome: str = OK
    duration: int = 30


class Process(NamedTuple):
    start: int
    end: int
    runs: tuple[Run, ...]
    is_worker: bool = False
    is_killed: bool = False
    service: str = "mill"
    clock_error: int = 0


class Fault(NamedTuple):
    """An alert may fire from `start`, must fire by `deadline`, and must last until `repair`."""

    job: Job
    start: int
    deadline: int
    reason: str
    repair: int | None = None


class Timeline(NamedTuple):
    job: Job
    end: int
    processes: list[Process]
    fault: Fault | None = None
    dies_at: int | None = None
    """When a worker stops for good, after which `HeliographServiceDown` must fire."""


def night(day):
    return day * DAY + 2 * HOUR


def noons(days):
    return [day * DAY + 12 * HOUR for day in range(days)]


def tick(number):
    """Return the start of a run of the five-minute job."""
    return number * 5 * MINUTE + 70


def cron(job, start, outcome=OK, duration=30, **options):
    run = Run(job, start, outcome, duration)
    return Process(start - 1, start + duration + 1, (run,), is_killed=outcome == OPEN, **options)


def nightly(job, *outcomes):
    """Return a process for each night. None skips a night."""
    return [cron(job, night(day), outcome) for day, outcome in enumerate(outcomes) if outcome]


def syncs(outcomes):
    return [
        cron(SYNC, tick(number), outcome, 100 if outcome == OPEN else 20)
        for number, outcome in enumerate(outcomes)
        if outcome
    ]


def nightly_runs(job, *outcomes):
    return [Run(job, night(day), outcome) for day, outcome in enumerate(outcomes)]


def worker(runs, restarts, end, *, is_killed=False):
    """Return the successive processes of a worker that restarts at the given times."""
    return [
        Process(
            start + 5,
            stop,
            tuple(run for run in runs if start <= run.start < stop),
            is_worker=True,
            is_killed=is_killed,
        )
        for start, stop in pairwise([0, *restarts, end])
    ]


def failed(job, start, repair=None):
    return Fault(job, start, start + job.grace, "has failed", repair)


def unfinished(job, start, repair=None):
    return Fault(job, start, start + job.grace, "is still running, or was killed", repair)


def missed(job, due, repair=None):
    return Fault(job, due, due + job.grace + MINUTE, "has not started", repair)


REPORTS = [Run(REPORT, HOUR + number * 6 * HOUR) for number in range(16)]
MONTHS = [night(day) for day in (0, 31, 59, 90)]
BUSY_RUNS = [Run(SYNC, tick(number), OK, 285) for number in range(18)]

FAULTY = {
    "nightly_always_fails": Timeline(
        BACKUP, 4 * DAY, nightly(BACKUP, *[RAISES] * 4), failed(BACKUP, night(0))
    ),
    "nightly_fails_twice": Timeline(
        BACKUP, 4 * DAY, nightly(BACKUP, OK, RAISES, RAISES, OK), failed(BACKUP, night(1), night(3))
    ),
    "nightly_returns_an_error": Timeline(
        BACKUP, 3 * DAY, nightly(BACKUP, OK, ERROR, OK), failed(BACKUP, night(1), night(2))
    ),
    "nightly_stops": Timeline(BACKUP, 4 * DAY, nightly(BACKUP, OK), missed(BACKUP, night(1))),
    "nightly_is_killed_midway": Timeline(
        BACKUP,
        3 * DAY,
        [*nightly(BACKUP, OK, None, OK), cron(BACKUP, night(1), OPEN, 40 * MINUTE)],
        unfinished(BACKUP, night(1), night(2)),
    ),
    "nightly_is_killed_before_any_export": Timeline(
        BACKUP,
        3 * DAY,
        [*nightly(BACKUP, OK, None, OK), cron(BACKUP, night(1) + 5, OPEN, 9)],
        missed(BACKUP, night(1), night(2)),
    ),
    "nightly_hangs_for_nine_hours": Timeline(
        BACKUP,
        3 * DAY,
        [*nightly(BACKUP, OK, None, OK), cron(BACKUP, night(1), OPEN, 9 * HOUR)],
        unfinished(BACKUP, night(1), night(2)),
    ),
    "nightly_has_a_wrong_clock_once_and_stops": Timeline(
        BACKUP,
        4 * DAY,
        [*nightly(BACKUP, OK, OK), cron(BACKUP, night(1) + HOUR, clock_error=365 * DAY)],
        missed(BACKUP, night(2)),
    ),
    # The first run starts long after the alert has fired, and fails. An evaluation follows its
    # deadline within a minute, as it would at the usual interval.
    "nightly_never_succeeds": Timeline(
        ARCHIVE,
        4 * DAY,
        [cron(ARCHIVE, night(3) - MINUTE, RAISES)],
        missed(ARCHIVE, DAY),
    ),
    "worker_stops_scheduling": Timeline(
        BACKUP,
        4 * DAY,
        worker(nightly_runs(BACKUP, OK), noons(3), 5 * DAY),
        missed(BACKUP, night(1)),
    ),
    "worker_fails_and_restarts": Timeline(
        BACKUP,
        4 * DAY,
        worker(nightly_runs(BACKUP, OK, RAISES, RAISES, OK), noons(3), 5 * DAY),
        failed(BACKUP, night(1), night(3)),
    ),
    "worker_dies": Timeline(
        BACKUP,
        4 * DAY,
        worker(nightly_runs(BACKUP, OK, OK), [], DAY + 12 * HOUR, is_killed=True),
        missed(BACKUP, night(2)),
        dies_at=DAY + 12 * HOUR,
    ),
    "worker_dies_during_a_long_run": Timeline(
        REINDEX,
        2 * DAY,
        worker([Run(REINDEX, night(0), OPEN)], [], 6 * HOUR, is_killed=True),
        unfinished(REINDEX, night(0)),
        dies_at=6 * HOUR,
    ),
    "worker_that_is_always_busy_dies": Timeline(
        SYNC,
        100 * MINUTE,
        worker(BUSY_RUNS[:14], [], tick(14) - 10, is_killed=True),
        missed(SYNC, tick(14) + 285),
        dies_at=tick(14) - 10,
    ),
    "worker_dies_after_a_long_cron_job_of_its_service": Timeline(
        REINDEX,
        2 * DAY,
        [
            *worker([], [], 7 * HOUR, is_killed=True),
            cron(REINDEX, night(0) + MINUTE, OK, 3 * HOUR),
        ],
        missed(REINDEX, night(1) + 3 * HOUR + MINUTE),
        dies_at=7 * HOUR,
    ),
    "one_of_two_names_fails": Timeline(
        DUMP,
        4 * DAY,
        worker([*nightly_runs(DUMP, OK, RAISES, RAISES, OK), *REPORTS], noons(2), 5 * DAY),
        failed(DUMP, night(1), night(3)),
    ),
    "one_of_two_names_never_runs": Timeline(
        PRUNE, 3 * DAY, nightly(PRUNE, *[OK] * 3), missed(VACUUM, DAY)
    ),
    "five_minute_job_keeps_failing": Timeline(
        SYNC,
        88 * MINUTE,
        syncs([OK] * 3 + [RAISES] * 10 + [OK] * 5),
        failed(SYNC, tick(3), tick(13)),
    ),
    "five_minute_job_keeps_being_killed": Timeline(
        SYNC,
        88 * MINUTE,
        syncs([OK] * 3 + [OPEN] * 10 + [OK] * 5),
        unfinished(SYNC, tick(3), tick(13)),
    ),
    "weekday_job_fails_twice": Timeline(
        PAYROLL,
        5 * DAY,
        nightly(PAYROLL, OK, RAISES, RAISES, OK, OK),
        failed(PAYROLL, night(1), night(3)),
    ),
    "monthly_job_skips_a_month": Timeline(
        INVOICE,
        93 * DAY,
        [cron(INVOICE, MONTHS[month]) for month in (0, 1, 3)],
        missed(INVOICE, MONTHS[1] + 31 * DAY, MONTHS[3]),
    ),
}

HEALTHY = {
    "nightly": Timeline(BACKUP, 4 * DAY, nightly(BACKUP, *[OK] * 4)),
    "nightly_across_daylight_saving": Timeline(
        BACKUP,
        4 * DAY,
        [cron(BACKUP, night(day) + shift * MINUTE) for day, shift in enumerate((0, 75, 60, 0))],
    ),
    "retry_succeeds": Timeline(
        BACKUP, 3 * DAY, [*nightly(BACKUP, OK, RAISES, OK), cron(BACKUP, night(1) + 35 * MINUTE)]
    ),
    "three_hour_job_exits": Timeline(
        REINDEX, 3 * DAY, [cron(REINDEX, night(day), OK, 3 * HOUR) for day in range(3)]
    ),
    "worker_restarts_between_runs": Timeline(
        BACKUP, 4 * DAY, worker(nightly_runs(BACKUP, *[OK] * 4), noons(4), 5 * DAY)
    ),
    "unscheduled_name_fails": Timeline(
        DUMP,
        3 * DAY,
        worker(
            [*nightly_runs(DUMP, OK, OK, OK), *REPORTS, Run(Job("task", task="mail"), DAY, RAISES)],
            [],
            4 * DAY,
        ),
    ),
    "five_minute_job_fails_once_and_skips_once": Timeline(
        SYNC, 58 * MINUTE, syncs([OK, OK, OK, RAISES, OK, OK, OK, None, OK, OK, OK, OK])
    ),
    "five_minute_job_is_nearly_always_running": Timeline(
        SYNC, 88 * MINUTE, worker(BUSY_RUNS, [], 95 * MINUTE)
    ),
    "weekday_job_over_a_weekend": Timeline(
        PAYROLL, 6 * DAY, nightly(PAYROLL, OK, OK, None, None, OK, OK)
    ),
    "monthly_job_in_a_restarting_worker": Timeline(
        INVOICE,
        93 * DAY,
        worker([Run(INVOICE, start) for start in MONTHS], noons(90)[9::20], 94 * DAY),
    ),
    "service_is_renamed_and_retired": Timeline(
        REINDEX,
        3 * DAY,
        [cron(REINDEX, night(0), service="old"), *nightly(REINDEX, None, OK, OK)],
    ),
}

TIMELINES = FAULTY | HEALTHY
