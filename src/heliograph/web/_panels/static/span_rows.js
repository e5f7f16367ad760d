// SPDX-License-Identifier: Apache-2.0
// Arranges the spans of a trace into the rows of its waterfall. A row is `{span, depth}`.

/** Runs of at least this many similar spans are collapsed into one row. */
export const MIN_COLLAPSED_RUN = 4;

/** Returns the rows in depth-first order. A span whose parent is missing is treated as a root. */
export function depthFirstRows(spans) {
  const ids = new Set(spans.map((span) => span.id));
  const roots = spans.filter((span) => !ids.has(span.parent));
  const childrenByParent = Map.groupBy(spans, (span) => span.parent);
  const rows = [];
  const visited = new Set();
  // Spans that no root reaches are in a parent cycle. They are shown anyway, after the others.
  for (const start of [...roots, ...spans]) {
    const stack = [{ span: start, depth: 0 }];
    while (stack.length) {
      const row = stack.pop();
      if (visited.has(row.span.id)) continue;
      visited.add(row.span.id);
      rows.push(row);
      const children = childrenByParent.get(row.span.id) ?? [];
      stack.push(...children.toReversed().map((span) => ({ span, depth: row.depth + 1 })));
    }
  }
  return rows;
}

/**
 * Returns a key for each row, which is equal for similar successful leaf spans that have no log events.
 *
 * Siblings are similar if they are queries or calls with the same pattern, which a loop may interleave with others, or else
 * if they are consecutive and have the same name.
 */
function similarityKeys(rows, logsBySpan) {
  let previousSignature = null;
  let runNumber = 0;
  return rows.map(({ span, depth }, index) => {
    const hasChildren = rows[index + 1]?.depth > depth;
    const isDistinct = span.status === "error" || logsBySpan.has(span.id) || hasChildren;
    const signature = isDistinct ? null : `${span.parent} ${span.pattern ?? span.name}`;
    if (isDistinct || signature !== previousSignature) runNumber += 1;
    previousSignature = signature;
    return !isDistinct && span.pattern ? signature : runNumber;
  });
}

/** Sums up similar rows. The server truncates long runs, and reports the omitted spans in `more`. */
function summarizeRows(rows) {
  let count = 0;
  let took = 0;
  for (const { span } of rows) {
    count += 1 + (span.more?.count ?? 0);
    took += span.took + (span.more?.took ?? 0);
  }
  const first = rows[0].span;
  const hasOneLabel = rows.every(({ span }) => span.label === first.label);
  return { rows, count, took, label: hasOneLabel ? (first.label ?? first.name) : first.pattern };
}

/** Returns groups of `{rows, count}`, in the order of their first rows. Collapsed runs also have `label` and `took`. */
export function groupSimilarRows(rows, logsBySpan) {
  const keys = similarityKeys(rows, logsBySpan);
  const collapsedByKey = new Map();
  for (const [key, similarRows] of Map.groupBy(rows, (_, index) => keys[index])) {
    const group = summarizeRows(similarRows);
    if (group.count >= MIN_COLLAPSED_RUN) collapsedByKey.set(key, group);
  }
  return rows.flatMap((row, index) => {
    const group = collapsedByKey.get(keys[index]) ?? { rows: [row], count: 1 };
    return group.rows[0] === row ? [group] : [];
  });
}

/** Returns the IDs of failed spans and their ancestors. */
export function failedSpansAndAncestors(spans) {
  const parentById = new Map(spans.map((span) => [span.id, span.parent]));
  const ids = new Set();
  for (const failed of spans.filter((span) => span.status === "error")) {
    for (let id = failed.id; parentById.has(id) && !ids.has(id); id = parentById.get(id)) ids.add(id);
  }
  return ids;
}
