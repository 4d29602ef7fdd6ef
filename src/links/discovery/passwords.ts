import { type Called, findPeer, isCalled } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { givenLines } from "../../host/given-file.ts";
import { keepSecret } from "../../host/log.ts";
import { answersTo } from "../../host/names.ts";

/** Root passwords. Each belongs to the one host that the user named, and is never sent to another. */
export interface Passwords {
  of(host: Called): string | undefined;
  /**
   * Returns the numbers of the lines that are for none of these hosts. Throws E_PASSWORD_FILE if their names make a
   * line ambiguous, and E_PEER_NOT_FOUND if two of them have the name on a line.
   */
  unusedLines(hosts: readonly Called[]): number[];
  /** Remembers a typed password until the run ends. */
  add(host: Called, password: string): void;
}

interface Entry {
  readonly line: number;
  readonly host: string;
  readonly password: string;
  readonly isQuoted: boolean;
  /** The whole line, if it was taken for a password without a host. */
  readonly bare?: string;
}

/**
 * Parses a password file: either HOST=PASSWORD lines, or a single line with the password of `named`, the host on the
 * command line, which the tailnet knows as `peer`. Ambiguous lines are rejected, because a wrong password may lock the
 * account. Messages give only line numbers, because what looks like a host may be the beginning of a password. Throws
 * E_PASSWORD_FILE.
 */
export function parsePasswords(text: string, named?: string, peer = named): Passwords {
  const all = givenLines(text);
  // If it is the only line, what starts with # may be a password.
  const lines = all.filter((line) => all.length === 1 || !/^\s*#/.test(line.text));
  const byHost = new Map<string, Entry>();
  for (const { number, text: line } of lines) {
    if (line.length > LONGEST_LINE) throw unclear(number, "is too long", "this is the wrong file");
    const read = entryOf(line, number, lines.length === 1 ? named : undefined);
    const entry = peer && answersTo([read.host], named ?? "") ? { ...read, host: peer.toLowerCase() } : read;
    assertSame(byHost.get(entry.host), entry);
    byHost.set(entry.host, entry);
  }
  const entries = [...byHost.values()];
  const typed = new Map<string, string>();
  return {
    of(host) {
      const entry = byHost.get(host.address) ?? entries.find((one) => isCalled(host, one.host));
      return typed.get(host.address) ?? (entry && passwordFor(host, entry));
    },
    unusedLines: (hosts) =>
      entries.flatMap((entry) => {
        const host = findPeer(hosts, entry.host);
        if (!host) return entry.line;
        const others = hosts.filter((other) => other !== host).flatMap(namesOf);
        if (mentions(entry.bare, others) || passwordFor(host, entry) === undefined) throw notBare(entry.line);
        if (furtherHosts(entry.password).some((name) => !entry.isQuoted && answersTo(others, name)))
          throw unclear(entry.line, ...MORE);
        assertSame(
          entries.find((one) => isCalled(host, one.host)),
          entry,
        );
        return [];
      }),
    add: ({ address }, password) => {
      keepSecret(password);
      typed.set(address, password);
    },
  };
}

/** PAM takes passwords of up to 512 bytes. */
const LONGEST_LINE = 1000;

function assertSame(earlier: Entry | undefined, { line, password }: Entry): void {
  if (earlier && earlier.password !== password)
    throw unclear(line, `is for the same host as line ${earlier.line}`, "one of them is out of date");
}

/** A line that looked like a bare password may turn out to contain another name of the host than the command used. */
function passwordFor(host: Called, { line, password, bare }: Entry): string | undefined {
  if (bare === undefined || !mentions(bare, namesOf(host))) return password;
  const parts = split(bare);
  if (!parts || !isCalled(host, parts.host) || doubtAbout(parts.rest, parts.host)) return undefined;
  return passwordIn(parts.rest, parts.host, line).password;
}

function entryOf(text: string, line: number, named: string | undefined): Entry {
  const parts = split(text);
  const isLabel = named !== undefined && LABELLED.test(text) && parts?.host !== named.toLowerCase();
  if (parts && !isLabel && (named === undefined || namesHost(parts, named)))
    return { line, host: parts.host, ...passwordIn(parts.rest, parts.host, line) };
  if (named === undefined) throw withoutHost(line);
  const [, first = ""] = /^([\w.-]+)[\s,;]/.exec(text) ?? [];
  if (isLabel || mentions(text, [named, shortName(named)]) || looksLikeHost(first, named))
    throw notBare(line);
  if (/^\s*#.*\s\S/.test(text))
    throw unclear(line, "is a comment, and no other line follows", "the password is missing");
  return { line, host: named.toLowerCase().replace(/\.$/, ""), ...passwordIn(text, named, line), bare: text };
}

/** Splits "pve1=secret", "pve1 = secret", "pve1: secret" or "root@pve1=secret". */
function split(text: string) {
  const [, user, host, before = "", sign = "", rest = ""] =
    /^\s*(root@)?([a-z0-9][a-z0-9.-]*)(\s*)([=:])(.*)$/is.exec(text) ?? [];
  // In "pve1:8006=secret" and "pve1:22:secret", the number is a port.
  if (host === undefined || /^:\d{2,5}[=:\s]/.test(`${sign}${rest}`)) return undefined;
  const isSpaced = before !== "" || (sign === ":" && /^\s/.test(rest));
  return {
    host: host.toLowerCase().replace(/\.$/, ""),
    rest: isSpaced ? rest.trimStart() : rest,
    /** A bare password may contain a colon, or end with base64 padding. */
    mayBeBare: user === undefined && !isSpaced && (sign === ":" || /^=?$/.test(rest)),
  };
}

function namesHost({ host, mayBeBare }: { host: string; mayBeBare: boolean }, named: string): boolean {
  return !mayBeBare || looksLikeHost(host, named);
}

function looksLikeHost(word: string, named: string): boolean {
  return isSimilar(word, named) || /^\d+(?:\.\d+){3}$|\.ts\.net$/.test(word);
}

/** Whether two names differ at most in their numbers and domains, as the names in a cluster often do. */
function isSimilar(name: string, other: string): boolean {
  const stem = (one: string) => shortName(one).toLowerCase().replace(/\d+/g, "0");
  return stem(name) === stem(other);
}

function shortName(name: string): string {
  return /^[\d.]+$/.test(name) ? name : name.replace(/\..*/, "");
}

function namesOf({ name, dnsName = name, address }: Called): string[] {
  return [name, dnsName, shortName(dnsName), address];
}

/**
 * Whether one of the names is a field of the line, as in "pve1 secret", "admin@pve1,secret" or {"pve1": "secret"}. It is
 * not one in "pve1@home" or "pve1#2024", which are common forms of passwords.
 */
function mentions(text: string | undefined, names: readonly string[]): boolean {
  const fields = text?.toLowerCase().split(/[\s,;:=|>/"'()[\]{}：＝]+|^#|[^\s,;:=|/"']*@/) ?? [];
  const wanted = names.map((name) => name.toLowerCase());
  return (
    fields.length > 1 && fields.some((field) => wanted.includes(field) || wanted.includes(shortName(field)))
  );
}

/** Matches "root:secret", "password secret", "export ROOT_PW=secret", JSON and an IPv6 address. */
const LABELLED =
  /^\s*(?:root[\s,;:/]|admin[,;:]|root@[\w.-]+\s+[^\s=]|(?:password|passwd|pass|pw)[\s:=]|export\s|(?:[a-z]+_\w+|\w+_\w*(?:pass|pw)\w*)=.|\{\s*"|fd7a:)/i;

/** Returns the password without its quotes. Throws E_PASSWORD_FILE if the text may be more or less than that. */
function passwordIn(text: string, host: string, line: number) {
  const doubt = doubtAbout(text, host);
  if (doubt) throw unclear(line, ...doubt);
  const quoted = QUOTED.exec(text)?.[2];
  keepSecret(quoted ?? text);
  return { password: quoted ?? text, isQuoted: quoted !== undefined };
}

/** A comment may follow the closing quote. */
const QUOTED = /^\s*(["'])((?:(?!\1\s).)*)\1(?:\s+#.*|\s*)$/s;

function doubtAbout(text: string, host: string): [what: string, likely: string] | undefined {
  const quoted = QUOTED.exec(text)?.[2];
  const password = quoted ?? text;
  if (password === "") return ["has no password", "the line is incomplete"];
  if (/[^\P{Cc}\t]/u.test(password)) return ["contains a control character", "this is not a text file"];
  if (/^\s*(?:(?:tskey|hskey)-|ssh-(?:rsa|ed25519) |\$(?:[156y]|2[aby])\$.*\$.{22})/.test(password))
    return ["contains a key or a hash instead of a password", "this is the wrong file"];
  if (quoted !== undefined) return undefined;
  if (/^(?:https?:\/\/|-----BEGIN |\$ANSIBLE_VAULT;|\S+@\w+![\w.-]+=[\da-f-]{36}$)/.test(text))
    return ["contains a URL, a key or a token instead of a password", "this is the wrong file"];
  if (/^(?:\$\{\w+\}|\$[A-Z]+(?:_[A-Z]+)+|\{\{.*\}\})$/.test(text))
    return ["contains a variable instead of a password", "the variable was not replaced by its value"];
  if (text.trim() !== text)
    return ["has a space before or after the password", "a stray space, which is easy to miss in an editor"];
  if (/^(["']).*\1(?:\s|[,;]$)|^[“„‘«].*[”“’»]$/s.test(text))
    return [
      "has quotes that may be part of the password",
      "text follows them, or an editor has replaced them",
    ];
  const isMore = COMMENT.test(text) || /\s(?!\d+=)[\w.@-]+=|\t|^(?:[=>]\s|root(?:@pam)?[\s,;:/])/.test(text);
  return isMore || furtherHosts(text).some((name) => looksLikeHost(name, host)) ? MORE : undefined;
}

/** A passphrase may contain "#1" or ";-)", with which nobody begins a comment. */
const COMMENT = /\s(?:#(?!\d\d?\b)|\/\/|;[\s\w]|\(.*\)$)/;

const MORE: [what: string, likely: string] = [
  "may contain more than the password",
  "it also has a comment, a user name or a second host",
];

/** The words that could begin another HOST=PASSWORD on the same line. `echo` leaves a \n as it is. */
function furtherHosts(text: string): string[] {
  return [...text.matchAll(/(?:[\s,;]|\\n)([a-z0-9][a-z0-9.-]*)[=:]/gi)].map(([, name = ""]) => name);
}

function unclear(line: number, what: string, likely: string): UserError {
  return new UserError("E_PASSWORD_FILE", `line ${line} of the password file ${what}`, {
    likely,
    fix: 'write one HOST=PASSWORD on each line; if the password has spaces, quotes or the like, put quotes around it: HOST="..."',
  });
}

function notBare(line: number): UserError {
  return unclear(
    line,
    "is neither HOST=PASSWORD nor clearly just a password",
    "it also contains a host name, a user name or a label",
  );
}

function withoutHost(line: number): UserError {
  return new UserError(
    "E_PASSWORD_FILE",
    `line ${line} of the password file does not say which host the password is for`,
    {
      likely: "the line has no HOST= before the password",
      fix: `write HOST=PASSWORD, such as pve1=...; if the file has just one password, you can instead name the host in the command: ${advised("up")} --join pve1, tailmox check pve1`,
    },
  );
}
