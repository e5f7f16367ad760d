# SPDX-License-Identifier: Apache-2.0
"""Records behave like dataclasses with generated methods."""

from __future__ import annotations

import pickle
from dataclasses import dataclass, field, make_dataclass, replace

import pytest

from heliograph._util.records import FrozenRecord, Record


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Login(FrozenRecord):
    user: str
    password: str = field(default="", repr=False)
    line: int = field(default=0, compare=False)


@dataclass(slots=True, repr=False, eq=False)
class Node(Record):
    next: Node | None = None


def test_repr_omits_hidden_fields():
    assert repr(Login("ada", "hunter2", 3)) == "Login(user='ada', line=3)"


def test_repr_survives_a_cycle():
    node = Node()
    node.next = node
    assert repr(node) == "Node(next=...)"


def test_equality_and_hash_only_use_compared_fields():
    login = Login("ada", "hunter2", 3)
    assert {login} == {replace(login, line=4)}
    assert login != replace(login, password="other")


def test_records_of_different_classes_differ():
    subclass = make_dataclass("Admin", [], bases=(Login,), frozen=True, eq=False)
    assert Login("ada") != subclass("ada")
    assert Login("ada") != ("ada", "")


def test_mutable_record_is_unhashable():
    assert Node() == Node()
    with pytest.raises(TypeError, match="unhashable"):
        hash(Node())


def test_pickled_record_is_equal():
    login = Login("ada", "hunter2")
    assert pickle.loads(pickle.dumps(login)) == login
