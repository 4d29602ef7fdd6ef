import { trim, unix } from "../../host/unix-text.ts";
import { withHostRules } from "../../pve/firewall.ts";
import { named, type PlanLines } from "./format.ts";
import { freeId } from "./storages.ts";

/** A section of a firewall file, such as "[RULES]", "[IPSET dc]" or "[group web]". */
interface Part {
  /** "OPTIONS", "ALIASES", "RULES", "IPSET" or "GROUP". */
  readonly kind: string;
  readonly name: string;
  readonly head: string;
  readonly lines: readonly string[];
}

/** Maps "KIND name" on the joining host to the name in the cluster. */
type NewNames = ReadonlyMap<string, string>;

interface MergedFirewall extends Omit<PlanLines, "comes"> {
  /** The cluster's firewall/cluster.fw. */
  readonly text: string;
  /** The host's datacenter rules that the cluster lacks. They move to the node's own firewall file. */
  readonly rules: readonly string[];
  readonly names: NewNames;
  /** Whether the firewall is enabled on the host and in the cluster. */
  readonly on: { readonly here: boolean; readonly there: boolean };
}

/**
 * Adds the aliases, IP sets and security groups that the cluster lacks. One whose name is taken gets the host's name as
 * a suffix. The cluster keeps its options and the special names that control access to all nodes. The host's
 * "management" set is replaced by a rule for that node alone (docs/dev/facts/proxmox.md#joining-with-guests).
 */
export function mergeFirewall(own: string, cluster: string, node: string): MergedFirewall {
  const theirs = partsOf(cluster);
  const names = new Map<string, string>();
  const byName = new Map(theirs.map((part) => [`${part.kind} ${part.name.toLowerCase()}`, part]));
  const find = (kind: string, name = "") => byName.get(`${kind} ${name.toLowerCase()}`);
  const aliases = new Map((find("ALIASES")?.lines ?? []).map(aliasOf));
  const newAliases: string[] = [];
  const newParts: Part[] = [];
  const reserved: string[] = [];
  for (const part of partsOf(own)) {
    if (part.kind === "ALIASES") {
      for (const line of part.lines) {
        const [alias, value] = aliasOf(line);
        const taken = aliases.get(alias);
        if (taken === value) continue;
        if (alias === "local_network") {
          reserved.push(`firewall alias "${alias}", which controls access to all nodes`);
          continue;
        }
        const written = trim(line).split(unix(/\s+/))[0] ?? "";
        const name =
          taken === undefined ? written : freeId(`${written}-${node}`, (id) => aliases.has(id.toLowerCase()));
        if (name !== written) names.set(`ALIASES ${alias}`, name);
        aliases.set(name.toLowerCase(), value);
        newAliases.push(line.replace(written, name));
      }
    } else if (part.kind === "IPSET" || part.kind === "GROUP") {
      const same = find(part.kind, part.name);
      if (same && sorted(same.lines) === sorted(part.lines)) continue;
      const isWayIn = part.kind === "IPSET" && part.name.toLowerCase() === "management";
      if (part.kind === "IPSET" && part.name.toLowerCase() === "blacklist")
        reserved.push(`firewall ipset "${part.name}", which would apply to all nodes`);
      else if (!same && !isWayIn) newParts.push(part);
      else {
        const isTaken = (id: string) => find(part.kind, id) !== undefined;
        const name = freeId(
          part.kind === "GROUP" ? groupName(part.name, node) : `${part.name}-${node}`,
          isTaken,
        );
        names.set(`${part.kind} ${part.name.toLowerCase()}`, name);
        newParts.push({ ...part, name, head: part.head.replace(part.name, name) });
      }
    }
  }
  const added = newParts.map((part) => ({ ...part, lines: part.lines.map((line) => renamed(line, names)) }));
  const linesOf = (kind: string) => partsOf(own).find((part) => part.kind === kind)?.lines ?? [];
  const wayIn = names.get("IPSET management");
  const known = new Set((find("OPTIONS")?.lines ?? []).map(bare));
  const rules = new Set((find("RULES")?.lines ?? []).map(bare));
  const present = new Set([...linesOf("OPTIONS"), ...linesOf("RULES")].map(bare));
  // A rule that starts with "|" is disabled.
  const opening = [...known, ...rules].filter(
    (line) => /^(?!\|)(?:GROUP\b|[^#]*\bACCEPT\b)/i.test(line) && !present.has(line),
  );
  return {
    holds:
      isFirewallOn(own) && isFirewallOn(cluster)
        ? named("the cluster's firewall setting", opening).map((what) => `this host also has ${what}`)
        : [],
    text: withParts(withAliases(cluster, newAliases), added),
    rules: [
      ...linesOf("RULES")
        .map((line) => renamed(line, names))
        .filter((line) => !rules.has(bare(line))),
      ...(wayIn === undefined ? [] : [`IN ACCEPT -source +dc/${wayIn} -p tcp -dport ${MANAGED} -log nolog`]),
    ],
    names,
    renamed: [...names].map(([old, now]) => {
      const [kind = "", name = ""] = old.split(" ");
      return `firewall ${KINDS[kind]} "${name}" becomes "${now}"`;
    }),
    on: { here: isFirewallOn(own), there: isFirewallOn(cluster) },
    left: [
      ...linesOf("OPTIONS")
        .map(bare)
        .filter((option) => !/^enable:/i.test(option) && !known.has(option))
        .map((option) => `firewall option "${option}"`),
      ...reserved,
    ],
  };
}

/** The ports that the set "management" opens (docs/dev/facts/proxmox.md#firewall). */
const MANAGED = "22,3128,5900:5999,8006,60000:60050";

const KINDS: Readonly<Record<string, string>> = { ALIASES: "alias", IPSET: "ipset", GROUP: "group" };

/** Replaces the renamed names in the firewall file of the host or one of its guests. */
export function withFirewallNames(text: string, names: NewNames): string {
  const parts = partsOf(text);
  // A guest's own aliases and sets take precedence over the datacenter's.
  const local = new Set([
    ...parts.filter(({ kind }) => kind === "IPSET").map(({ name }) => `IPSET ${name.toLowerCase()}`),
    ...parts
      .filter(({ kind }) => kind === "ALIASES")
      .flatMap(({ lines }) => lines.map((line) => `ALIASES ${aliasOf(line)[0]}`)),
  ]);
  const lines = text.split("\n");
  return lines.map((line) => (unix(/^\s*\[/).test(line) ? line : renamed(line, names, local))).join("\n");
}

/** Returns the host's firewall file as it will be in the cluster. */
export function importedHostFirewall(text: string, { names, rules }: MergedFirewall): string {
  return withHostRules(withFirewallNames(text, names), rules);
}

/** Whether the options contain `enable: 1` (docs/dev/facts/proxmox.md#firewall). */
export function isFirewallOn(text: string): boolean {
  const options = partsOf(text).find(({ kind }) => kind === "OPTIONS")?.lines ?? [];
  return options.some((line) => unix(/^enable:\s*0*[1-9]\d*$/i).test(bare(line)));
}

function partsOf(text: string): Part[] {
  const parts: (Part & { lines: string[] })[] = [];
  for (const line of text.split("\n")) {
    const [, kind, name = ""] = unix(/^\s*\[\s*(\w+)(?:\s+([^\s\]]+))?\s*\]/).exec(line) ?? [];
    if (kind !== undefined) parts.push({ kind: kind.toUpperCase(), name, head: line, lines: [] });
    else if (trim(line) !== "") parts.at(-1)?.lines.push(line);
  }
  return parts;
}

/** Parses "dc 10.0.0.0/8 # comment". The name is in lower case, because Proxmox ignores its case. */
function aliasOf(line: string): [name: string, value: string] {
  const [name = "", value = ""] = trim(line).split(unix(/\s+/));
  return [name.toLowerCase(), value];
}

/** Removes a trailing comment. */
function bare(line: string): string {
  return trim(line.replace(unix(/#.*/), ""));
}

function sorted(lines: readonly string[]): string {
  return lines.map(bare).sort().join("\n");
}

/** A group's name may have at most 18 characters (docs/dev/facts/proxmox.md#joining-with-guests). */
function groupName(name: string, node: string): string {
  const end = `-${node}`.slice(0, 9);
  return `${name.slice(0, 18 - end.length)}${end}`;
}

/** Replaces names in one line: a rule's group, its -source and -dest, or an entry of an IP set. */
function renamed(line: string, names: NewNames, local: ReadonlySet<string> = new Set()): string {
  const [text = "", ...comment] = line.split("#");
  const addresses = (value: string) =>
    value
      .split(",")
      .map((one) => {
        const [, before = "", set = "", scope = "", name = ""] =
          unix(/^(!?\s*)(\+?)(dc\/)?([\w-]+)$/).exec(one) ?? [];
        const key = `${set === "" ? "ALIASES" : "IPSET"} ${name.toLowerCase()}`;
        const now = scope === "" && local.has(key) ? undefined : names.get(key);
        return now === undefined ? one : `${before}${set}${scope}${now}`;
      })
      .join(",");
  const moved = unix(/^\s*\|?(IN|OUT|FORWARD|GROUP)\s/i).test(text)
    ? text
        .replace(unix(/^(\s*\|?GROUP\s+)(\S+)/i), (all, before: string, name: string) => {
          const now = names.get(`GROUP ${name.toLowerCase()}`);
          return now === undefined ? all : `${before}${now}`;
        })
        .replace(
          unix(/(\s-(?:source|dest)\s+)(\S+)/g),
          (_, flag: string, value: string) => `${flag}${addresses(value)}`,
        )
    : text.replace(unix(/^(\s*)(\S+)/), (_, before: string, value: string) => `${before}${addresses(value)}`);
  return [moved, ...comment].join("#");
}

function withAliases(text: string, lines: readonly string[]): string {
  if (lines.length === 0) return text;
  const head = unix(/^\s*\[ALIASES\][^\n]*(?:\n|$)/im).exec(text);
  if (!head)
    return `${text}${text === "" || text.endsWith("\n") ? "" : "\n"}\n[ALIASES]\n\n${lines.join("\n")}\n`;
  const at = head.index + head[0].length;
  return `${text.slice(0, at)}${head[0].endsWith("\n") ? "" : "\n"}${lines.join("\n")}\n${text.slice(at)}`;
}

function withParts(text: string, parts: readonly Part[]): string {
  const blocks = parts.map(({ head, lines }) => `\n${head}\n\n${lines.join("\n")}\n`);
  return `${text === "" || text.endsWith("\n") || blocks.length === 0 ? text : `${text}\n`}${blocks.join("")}`;
}
