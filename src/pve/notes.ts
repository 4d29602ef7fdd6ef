/**
 * tailmox's block in the notes of the datacenter. Those are the comments of datacenter.cfg, as Markdown with percent
 * escapes. The block has one line for each node, and every other byte of the file stays as it is.
 */

import { unescape as decode } from "node:querystring";
import { unix } from "../host/unix-text.ts";

const BEGIN = "<!-- tailmox begin. You may delete this block. tailmox monitor on adds it again. -->";
const HEADING = "**tailmox dashboards**";
const END = "<!-- tailmox end -->";

const BLOCK = unix(/^#<!-- tailmox begin\b.*\n((?:#.*\n)*?)#<!-- tailmox end -->[ \t\r]*(?:\n|$)/m);

const NODE = /^- \[([\w.-]+)\]\(https?:\/\/[^/]+:801[67]\/\)/;

const linesOf = (text: string) => text.split(/(?<=\n)/);
const textOf = (line: string) => decode(line.slice(1)).trimEnd();

/** The lines of the block by node, or undefined if there is no block. */
export function dashboardNotes(datacenter = ""): Map<string, string> | undefined {
  const inside = BLOCK.exec(datacenter)?.[1];
  if (inside === undefined) return undefined;
  const texts = linesOf(inside).map(textOf);
  return new Map(
    texts.flatMap(
      (text) =>
        NODE.exec(text)
          ?.slice(1)
          .map((node) => [node, text] as const) ?? [],
    ),
  );
}

/** Proxmox's page has HTTPS, so a browser would refuse the image of a dashboard without it. */
export function dashboardNote(node: string, url: string): string {
  const image = url.startsWith("https:") ? ` ![does not respond](${url}/status.svg)` : "";
  return `- [${node}](${url}/)${image}`;
}

/** Without lines, the block is removed. A new one comes before the owner's notes. */
export function withDashboardNotes(datacenter: string, notes: ReadonlyMap<string, string>): string {
  const lines = notes.size > 0 ? [BEGIN, HEADING, ...[...notes.values()].sort(), END] : [];
  const block = lines.map((line) => `#${line}\n`).join("");
  if (!BLOCK.test(datacenter)) return block + datacenter;
  // What the owner has written inside the block moves below it.
  const isOwners = (line: string) => !NODE.test(textOf(line)) && textOf(line) !== HEADING;
  return datacenter.replace(BLOCK, (_, inside: string) => block + linesOf(inside).filter(isOwners).join(""));
}

export function withoutDashboardNotes(datacenter: string): string {
  return withDashboardNotes(datacenter, new Map());
}
