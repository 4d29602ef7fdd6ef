import { freeId } from "./storages.ts";

/** One part of a firewall file: "[RULES]", "[IPSET dc]", "[group web]", and its lines. */
interface Part {
  /** "OPTIONS", "ALIASES", "RULES", "IPSET" or "GROUP". */
  readonly kind: string;
  readonly name: string;
  readonly head: string;
  readonly lines: readonly string[];
}

/** By kind and the name on the joiner: the name in the cluster. */
type NewNames = ReadonlyMap<string, string>;

interface MergedFirewall {
  /** The cluster's firewall/cluster.fw. */
  readonly text: string;
  /** The rules that held for the joiner's datacenter, and do not for the cluster's: they go on in its host's own file. */
  readonly rules: readonly string[];
  readonly names: NewNames;
  /** The same in words. */
  readonly renamed: readonly string[];
  /** Whether the firewall is switched on, on both sides. */
  readonly on: { readonly here: boolean; readonly there: boolean };
  /** What stays behind, in words. */
  readonly left: readonly string[];
}

/**
 * Aliases, sets of addresses and groups of rules that the cluster does not have are added; where one of the same name is
 * another there, it gets the joiner's name behind its own. Switch and policies stay the cluster's, and so do the names by
 * which Proxmox itself decides who reaches the hosts: those that the joiner let in reach it by a rule of its own.
 * Source: docs/facts/proxmox.md#joining-with-guests.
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
        const written = line.trim().split(/\s+/)[0] ?? "";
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
  return {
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

/** What the set "management" lets in to (docs/facts/proxmox.md#firewall). */
const MANAGED = "22,3128,5900:5999,8006,60000:60050";

const KINDS: Readonly<Record<string, string>> = { ALIASES: "alias", IPSET: "ipset", GROUP: "group" };

/** A firewall file of the joiner, a guest's or its host's, with the names that hold in the cluster. */
export function withFirewallNames(text: string, names: NewNames): string {
  const parts = partsOf(text);
  // A guest's own aliases and sets go before the datacenter's.
  const local = new Set([
    ...parts.filter(({ kind }) => kind === "IPSET").map(({ name }) => `IPSET ${name.toLowerCase()}`),
    ...parts
      .filter(({ kind }) => kind === "ALIASES")
      .flatMap(({ lines }) => lines.map((line) => `ALIASES ${aliasOf(line)[0]}`)),
  ]);
  const lines = text.split("\n");
  return lines.map((line) => (/^\s*\[/.test(line) ? line : renamed(line, names, local))).join("\n");
}

/** With these rules behind those that the host's file has. */
export function withHostRules(text: string, rules: readonly string[]): string {
  if (rules.length === 0) return text;
  const lines = text.split("\n");
  const head = lines.findIndex((line) => /^\s*\[RULES\]/i.test(line));
  if (head < 0)
    return `${text}${text === "" || text.endsWith("\n") ? "" : "\n"}\n[RULES]\n\n${rules.join("\n")}\n`;
  const next = lines.findIndex((line, index) => index > head && /^\s*\[/.test(line));
  const end = next < 0 ? lines.length : next;
  const last = lines.findLastIndex((line, index) => index < end && line.trim() !== "");
  return [...lines.slice(0, last + 1), ...rules, ...lines.slice(last + 1)].join("\n");
}

/** `enable: 1` in the options (docs/facts/proxmox.md#firewall). */
export function isFirewallOn(text: string): boolean {
  const options = partsOf(text).find(({ kind }) => kind === "OPTIONS")?.lines ?? [];
  return options.some((line) => /^enable:\s*0*[1-9]\d*$/i.test(bare(line)));
}

function partsOf(text: string): Part[] {
  const parts: (Part & { lines: string[] })[] = [];
  for (const line of text.split("\n")) {
    const [, kind, name = ""] = /^\s*\[\s*(\w+)(?:\s+([^\s\]]+))?\s*\]/.exec(line) ?? [];
    if (kind !== undefined) parts.push({ kind: kind.toUpperCase(), name, head: line, lines: [] });
    else if (line.trim() !== "") parts.at(-1)?.lines.push(line);
  }
  return parts;
}

/** "dc 10.0.0.0/8 # comment": the name in lower case, as Proxmox compares it, and what it stands for. */
function aliasOf(line: string): [name: string, value: string] {
  const [name = "", value = ""] = line.trim().split(/\s+/);
  return [name.toLowerCase(), value];
}

/** Without what people wrote behind it. */
function bare(line: string): string {
  return line.replace(/#.*/, "").trim();
}

function sorted(lines: readonly string[]): string {
  return lines.map(bare).sort().join("\n");
}

/** 18 characters at most (docs/facts/proxmox.md#joining-with-guests). */
function groupName(name: string, node: string): string {
  const end = `-${node}`.slice(0, 9);
  return `${name.slice(0, 18 - end.length)}${end}`;
}

/** A rule names a group of rules, or addresses behind -source and -dest; a line of a set is an address itself. */
function renamed(line: string, names: NewNames, local: ReadonlySet<string> = new Set()): string {
  const [text = "", ...comment] = line.split("#");
  const addresses = (value: string) =>
    value
      .split(",")
      .map((one) => {
        const [, before = "", set = "", scope = "", name = ""] =
          /^(!?\s*)(\+?)(dc\/)?([\w-]+)$/.exec(one) ?? [];
        const key = `${set === "" ? "ALIASES" : "IPSET"} ${name.toLowerCase()}`;
        const now = scope === "" && local.has(key) ? undefined : names.get(key);
        return now === undefined ? one : `${before}${set}${scope}${now}`;
      })
      .join(",");
  const moved = /^\s*\|?(IN|OUT|FORWARD|GROUP)\s/i.test(text)
    ? text
        .replace(/^(\s*\|?GROUP\s+)(\S+)/i, (all, before: string, name: string) => {
          const now = names.get(`GROUP ${name.toLowerCase()}`);
          return now === undefined ? all : `${before}${now}`;
        })
        .replace(
          /(\s-(?:source|dest)\s+)(\S+)/g,
          (_, flag: string, value: string) => `${flag}${addresses(value)}`,
        )
    : text.replace(/^(\s*)(\S+)/, (_, before: string, value: string) => `${before}${addresses(value)}`);
  return [moved, ...comment].join("#");
}

function withAliases(text: string, lines: readonly string[]): string {
  if (lines.length === 0) return text;
  const head = /^\s*\[ALIASES\][^\n]*(?:\n|$)/im.exec(text);
  if (!head)
    return `${text}${text === "" || text.endsWith("\n") ? "" : "\n"}\n[ALIASES]\n\n${lines.join("\n")}\n`;
  const at = head.index + head[0].length;
  return `${text.slice(0, at)}${head[0].endsWith("\n") ? "" : "\n"}${lines.join("\n")}\n${text.slice(at)}`;
}

function withParts(text: string, parts: readonly Part[]): string {
  const blocks = parts.map(({ head, lines }) => `\n${head}\n\n${lines.join("\n")}\n`);
  return `${text === "" || text.endsWith("\n") || blocks.length === 0 ? text : `${text}\n`}${blocks.join("")}`;
}
