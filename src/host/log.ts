import { appendFileSync, chmodSync, mkdirSync, renameSync, statSync } from "node:fs";
import { dirname } from "node:path";
import { messageOf, UserError } from "../errors.ts";
import { clock } from "./clock.ts";

/** What was done, line by line, for whoever has to find out later. */
export interface Journal {
  /** Where it is kept; undefined when nothing is. */
  readonly path?: string;
  /** Never throws: what is logged is worth more than the log. */
  write(entry: Readonly<Record<string, unknown>>): void;
}

/** JSON lines with time, secrets taken out, mode 0600. Throws E_LOG_FILE when the file cannot be opened. */
export function openJournal(path: string): Journal {
  let lost = 0;
  const append = (entry: Readonly<Record<string, unknown>>) => {
    const line = redact(JSON.stringify({ time: new Date(clock.now()).toISOString(), ...entry }));
    appendFileSync(path, `${line}\n`, { mode: 0o600 });
  };
  const write: Journal["write"] = (entry) => {
    try {
      if (lost > 0) {
        // The disk was full, perhaps in the middle of a line.
        appendFileSync(path, "\n");
        append({ event: "lost", lines: lost });
        lost = 0;
      }
      append(entry);
    } catch {
      lost += 1;
    }
  };
  try {
    mkdirSync(dirname(path), { recursive: true });
    rotate(path);
    append({ event: "start", pid: process.pid });
    chmodSync(path, 0o600);
  } catch (cause) {
    throw new UserError("E_LOG_FILE", `the log ${path} cannot be written`, {
      likely: messageOf(cause),
      fix: "choose a different path with --log-file FILE",
      cause,
    });
  }
  return { path, write };
}

/** Before a run writes, so that a run stands in one file: FILE, then FILE.1, FILE.2, FILE.3, the oldest goes. */
function rotate(path: string): void {
  const size = statSync(path, { throwIfNoEntry: false })?.size ?? 0;
  if (size < LONGEST_BYTES) return;
  for (let age = KEPT; age > 0; age--) {
    const younger = age === 1 ? path : `${path}.${age - 1}`;
    if (statSync(younger, { throwIfNoEntry: false })) renameSync(younger, `${path}.${age}`);
  }
}

/** A run writes some 50 kB. */
const LONGEST_BYTES = 5_000_000;
const KEPT = 3;

/** Keeps nothing: for dry runs and for commands that only look. */
export const noJournal: Journal = { write: () => undefined };

const known = new Set<string>();

/**
 * Makes a key, a token or a ticket known to this process, so that it is taken out of whatever is logged or shown.
 * Shorter ones are left alone: they are passwords that people chose, and where such a one is a word, "[secret]-ve" in the
 * place of "proxmox-ve" would tell it to every reader of the log. Passwords need no such net, as they come into no text:
 * they go to ssh by a socket and to pvecm by its standard input, and neither repeats them.
 */
export function keepSecret(secret: string): void {
  if (secret.length >= SHORTEST_KEY) known.add(secret);
}

/** Made by machines they are longer: an API token of Proxmox has 36 characters, keys of tailnets more. */
const SHORTEST_KEY = 20;

/**
 * The text as it may be logged or shown: plain, without the secrets that this process knows, and without anything that
 * has the form of a key.
 */
export function redact(text: string): string {
  let clean = plain(text);
  for (const secret of known) {
    clean = clean.replaceAll(secret, "[secret]");
    // Inside a JSON line a quote or backslash of the secret stands escaped.
    const escaped = JSON.stringify(secret).slice(1, -1);
    if (escaped !== secret) clean = clean.replaceAll(escaped, "[secret]");
  }
  return clean.replace(KEY_FORMS, "[secret]");
}

/**
 * Keys of Tailscale and headscale, Proxmox tickets and API tokens (docs/facts/tailscale.md#tags-and-keys,
 * docs/facts/proxmox.md#tickets-and-errors). No part is looked for behind another: a peer could make that take
 * minutes.
 */
const KEY_FORMS =
  /\b(?:tskey|hskey)-[A-Za-z0-9-]+|\b(?:privkey|nlpriv):[0-9a-f]+|\bPVE:[^\s":][^\s"]*|\bPVEAPIToken=\S+/g;

/**
 * The text without what a terminal obeys and nobody sees: control characters, those that turn the direction of writing,
 * those without a width. Line breaks and tabs stay. What a peer says could otherwise write over the lines above it.
 */
export function plain(text: string): string {
  return text.replace(/\r\n?/g, "\n").replace(/[^\P{Cc}\n\t]|[\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu, "");
}
