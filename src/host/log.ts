import { appendFileSync, chmodSync, mkdirSync, renameSync, statSync } from "node:fs";
import { dirname } from "node:path";
import { messageOf, UserError } from "../errors.ts";
import { isoNow } from "./clock.ts";

/** A log of everything that tailmox does, for later diagnosis. */
export interface Journal {
  /** The log file, or undefined if nothing is saved. */
  readonly path?: string;
  /** It never throws, because the work matters more than its log. */
  write(entry: Readonly<Record<string, unknown>>): void;
}

/** Opens a log of timestamped, redacted JSON lines with mode 0600. Throws E_LOG_FILE. */
export function openJournal(path: string): Journal {
  let lost = 0;
  const append = (entry: Readonly<Record<string, unknown>>) => {
    const line = redact(JSON.stringify({ time: isoNow(), ...entry }));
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

/** Rotates FILE to FILE.1 and so on. That happens only at the start of a run, so that each run is in one file. */
function rotate(path: string): void {
  const size = statSync(path, { throwIfNoEntry: false })?.size ?? 0;
  if (size < LONGEST_BYTES) return;
  for (let age = ROTATED_FILES; age > 0; age--) {
    const younger = age === 1 ? path : `${path}.${age - 1}`;
    if (statSync(younger, { throwIfNoEntry: false })) renameSync(younger, `${path}.${age}`);
  }
}

/** A run writes about 50 kB. */
const LONGEST_BYTES = 5_000_000;
const ROTATED_FILES = 3;

/** The journal of dry runs and read-only commands, which saves nothing. */
export const noJournal: Journal = { write: () => undefined };

const known = new Set<string>();

/**
 * Registers a key, token or ticket, so that it is removed from everything that is logged or shown.
 *
 * Short secrets are ignored. They are passwords, which may be ordinary words, and "[secret]-ve" instead of "proxmox-ve"
 * would reveal one. Passwords never reach any text: ssh gets them through a socket and pvecm on its standard input, and
 * neither echoes them.
 */
export function keepSecret(secret: string): void {
  if (secret.length >= SHORTEST_KEY) known.add(secret);
}

/** Generated secrets are longer than this. A Proxmox API token has 36 characters, and an auth key has more. */
const SHORTEST_KEY = 20;

/**
 * Makes a text safe to log or show, by removing control characters, registered secrets and anything that looks like a
 * key.
 */
export function redact(text: string): string {
  let clean = plain(text);
  for (const secret of known) {
    clean = clean.replaceAll(secret, "[secret]");
    // In a JSON line, quotes and backslashes in the secret are escaped.
    const escaped = JSON.stringify(secret).slice(1, -1);
    if (escaped !== secret) clean = clean.replaceAll(escaped, "[secret]");
  }
  return clean.replace(KEY_FORMS, "[secret]");
}

/**
 * Matches the keys of Tailscale and Headscale, and Proxmox's tickets and API tokens
 * (docs/dev/facts/tailscale.md#tags-and-keys, docs/dev/facts/proxmox.md#tickets-and-errors). It avoids backtracking, with which
 * a peer's output could stall it for minutes. A prefix on its own stays, because messages name it as advice.
 */
const KEY_FORMS =
  /\b(?:tskey|hskey)-(?!(?:auth|api|client)-(?![\w-]))[\w+/-]+|\b(?:privkey|nlpriv):[0-9a-f]+|\bPVE:[^\s":][^\s"]*|\bPVEAPIToken=\S+/g;

/**
 * Removes control, bidirectional and zero-width characters, except line breaks and tabs. A peer's output could
 * otherwise overwrite earlier lines on the terminal.
 */
export function plain(text: string): string {
  return text.replace(/\r\n?/g, "\n").replace(/[^\P{Cc}\n\t]|[\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu, "");
}

/** A misplaced word of the command line, without the part that may be a password or the secret of a URL. */
export function withoutSecretPart(word: string): string {
  return word.replace(/:(?!\/\/)[^/]*@/s, ":...@").replace(/(=|:\/\/[^/]*\/).+/s, "$1...");
}
