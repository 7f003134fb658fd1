/** @file The archives panel: what each archive keeps, how full it is, and what is wrong with it. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { bytes, count, duration, memberName, plural, printable } from "./format.js";
import { KeyedList } from "./keyed-list.js";
import { send } from "./server.js";

/** Routine synchronization is shorter than this, and is not shown as lag. */
const LAG_SHOWN_MS = 5000;

const FAILURES = {
  full: "its disk is full",
  corrupt: "it is corrupt",
  io: "an I/O error occurred",
};

export class Archives {
  #list;

  /** @param {(pattern: string) => void} onBrowse */
  constructor(onBrowse) {
    this.#list = new KeyedList(byId("archives-rows"), keyOf, (archive) =>
      createRow(keyOf(archive), onBrowse),
    );
  }

  /** @param {Mesh} mesh */
  render({ archives }) {
    byId("archives").hidden = archives.length === 0;
    setText(byId("archives-count"), count(archives.length));
    this.#list.render(
      [...archives].sort(
        (a, b) => Number(!a.problem) - Number(!b.problem) || a.name.localeCompare(b.name),
      ),
    );
  }
}

/** @type {(archive: Archive) => string} */
const keyOf = ({ store, node }) => store ?? node;

/** @type {(key: string, onBrowse: (pattern: string) => void) => Row<Archive>} */
function createRow(key, onBrowse) {
  const [name, status] = [create("strong", "text"), create("span")];
  const [reason, totals, rules] = [
    create("p", "reason bad"),
    create("p", "totals note"),
    create("div"),
  ];
  const list = new KeyedList(
    rules,
    (/** @type {ArchiveRule & { index: number }} */ rule) => `${rule.index} ${rule.pattern}`,
    (rule) => createRuleRow(rule, onBrowse),
  );
  const dismiss = create("button", "plain dismiss", "Dismiss");
  dismiss.title = "Stop counting this archive as a problem, because it was retired";
  dismiss.addEventListener("click", () => void send("archives/dismiss", { archive: key }));
  const head = create(
    "div",
    "named",
    name,
    status,
    dismiss,
    create("span", "note", key.slice(0, 16)),
  );
  return {
    element: create("li", "", head, reason, rules, totals),
    update(archive) {
      const { problem, report } = archive;
      setText(name, memberName(archive.name, archive.node));
      setText(status, problem ?? (report ? "OK" : "no data"));
      setAttribute(status, "class", `status ${problem ? "bad" : "note"}`);
      setText(reason, reasonOf(archive));
      setText(totals, report ? totalsOf(report) : "");
      dismiss.hidden = problem !== "absent";
      list.render(report?.rules.map((rule, index) => ({ ...rule, index })) ?? []);
    },
  };
}

/** @type {(rule: ArchiveRule, onBrowse: (pattern: string) => void) => Row<ArchiveRule>} */
function createRuleRow({ pattern }, onBrowse) {
  const browse = create("button", "plain text", printable(pattern ?? "All channels"));
  const [usage, bar] = [create("span", "number"), create("progress")];
  browse.title = "Browse these channels";
  browse.addEventListener("click", () => onBrowse(pattern ?? "#"));
  bar.ariaLabel = "Share of the limit in use";
  return {
    element: create("div", "rule", browse, usage, bar),
    update(rule) {
      const age = rule.age_max_ms === null ? "" : ` · for ${duration(rule.age_max_ms)}`;
      setText(usage, `${bytes(rule.bytes)} of ${bytes(rule.bytes_max)}${age}`);
      bar.value = rule.bytes / Math.max(1, rule.bytes_max);
    },
  };
}

/** @type {(archive: Archive) => string} */
function reasonOf({ problem, report }) {
  const outdated = report ? " This is its last report." : "";
  if (problem === "absent") return `No active member runs this store.${outdated}`;
  if (problem === "unreachable") return `It does not answer.${outdated}`;
  if (!report) return "";
  const lost = [
    report.damaged_messages > 0 && plural(report.damaged_messages, "message"),
    report.damaged_values > 0 && plural(report.damaged_values, "value"),
    report.unidentified_loss && "unidentified records",
  ].filter(Boolean);
  return [
    report.failure && `The store cannot be written: ${FAILURES[report.failure]}.`,
    lost.length > 0 && `Lost to damage: ${lost.join(", ")}.`,
  ]
    .filter(Boolean)
    .join(" ");
}

/** @type {(report: ArchiveReport) => string} */
function totalsOf(report) {
  return [
    report.omitted_rules > 0 && plural(report.omitted_rules, "more rule"),
    plural(report.messages, "message"),
    plural(report.values, "value"),
    `${bytes(report.disk_bytes)} on disk`,
    report.free_bytes !== null && `${bytes(report.free_bytes)} free`,
    report.damage_count > 0 && `damage found ${plural(report.damage_count, "time")}`,
    report.lag_ms >= LAG_SHOWN_MS && `catching up for ${duration(report.lag_ms)}`,
  ]
    .filter(Boolean)
    .join(" · ");
}
