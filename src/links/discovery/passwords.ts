import { UserError } from "../../errors.ts";
import { unquoted } from "../../host/given-file.ts";
import { keepSecret } from "../../host/log.ts";
import type { Called } from "../../pve/types.ts";

/** Root passwords. Each belongs to the one host that the user named, and is never sent to another. */
export interface Passwords {
  of(host: Called): string | undefined;
  /** The hosts that have a password, as the user named them. */
  readonly hosts: readonly string[];
  /** Remembers a typed password until the run ends. */
  add(host: Called, password: string): void;
}

/**
 * Parses a password file: either HOST=PASSWORD lines, or a single line with the password of `named`, the host on the
 * command line. Ambiguous lines are rejected, because a wrong password may lock the account. Throws E_PASSWORD_FILE.
 */
export function parsePasswords(text: string, named?: string): Passwords {
  const all = text.split(/\r?\n/).filter((line) => line.trim() !== "");
  // If it is the only line, a line that starts with # may be a password.
  const lines = all.length > 1 ? all.filter((line) => !line.startsWith("#")) : all;
  const byHost = new Map<string, string>();
  for (const line of lines) {
    const own = lines.length === 1 ? named : undefined;
    const [host, password] = hostAndPassword(line, own) ?? [own, line];
    if (host === undefined) throw withoutHost(lines.length);
    byHost.set(host.toLowerCase(), asMeant(password, host));
  }
  for (const password of byHost.values()) keepSecret(password);
  return {
    of: ({ name, dnsName = name, address }) =>
      byHost.get(address) ?? byHost.get(name.toLowerCase()) ?? byHost.get(dnsName.toLowerCase()),
    hosts: [...byHost.keys()],
    add: ({ address }, password) => {
      keepSecret(password);
      byHost.set(address, password);
    },
  };
}

/** Parses "pve1=secret", "pve1 = secret" or "pve1: secret". Returns undefined if the line names no host. */
function hostAndPassword(line: string, named: string | undefined): [string, string] | undefined {
  const [, host = "", before = "", sign = "", password = ""] =
    /^\s*([a-zA-Z0-9][a-zA-Z0-9.-]*)(\s*)([=:])(.*)$/.exec(line) ?? [];
  if (host === "") return undefined;
  const isNamed = host.toLowerCase() === named?.toLowerCase();
  // A bare password may contain a colon, or end with base64 padding.
  if (named !== undefined && !isNamed && (sign === ":" || /^=?$/.test(password))) return undefined;
  if (password === "") throw unclear(`there is no password after ${host}${sign}`, "the line is incomplete");
  const isSpaced = before !== "" || sign === ":";
  return [host, isSpaced ? password.trimStart() : password];
}

/** Removes surrounding quotes. Unquoted spaces at either end are rejected, because they are usually a mistake. */
function asMeant(password: string, host: string): string {
  if (password.trim() === password) return unquoted(password);
  const quoted = unquoted(password.trim());
  if (quoted !== password.trim()) return quoted;
  throw unclear(
    `the password for ${host} begins or ends with a space`,
    "a stray space, which is easy to miss in an editor",
  );
}

function unclear(what: string, likely: string): UserError {
  return new UserError("E_PASSWORD_FILE", what, {
    likely,
    fix: 'write HOST=PASSWORD; if spaces or quotes are part of the password, put quotes around it: pve1="..."',
  });
}

function withoutHost(lines: number): UserError {
  return new UserError("E_PASSWORD_FILE", "the password file does not say which host the password is for", {
    likely:
      lines > 1
        ? "a line has no HOST= before the password"
        : "it contains one password, and neither the file nor the command names a host",
    fix: "write HOST=PASSWORD, such as pve1=..., or name the host in the command: tailmox up --join pve1, tailmox check pve1",
  });
}
