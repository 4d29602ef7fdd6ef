import { existsSync } from "node:fs";
import { z } from "zod";
import { messageOf, UserError } from "../errors.ts";
import { parseDuration } from "../host/duration.ts";
import { readGiven } from "../host/given-file.ts";
import { isNodeName } from "../pve/node.ts";
import { parseAuthKey } from "../tailnet/keys.ts";
import type { Flag, Flags, Given } from "./command.ts";

/** A schema for a duration within a range. It yields milliseconds. */
export function duration(least: string, most: string) {
  const [min = 0, max = 0] = [least, most].map((limit) => parseDuration(limit));
  return z
    .string()
    .transform((text) => parseDuration(text))
    .pipe(z.number("expected a number with a unit, such as 90s, 10m, 12h or 7d"))
    .refine((ms) => ms >= min && ms <= max, `must be between ${least} and ${most}`);
}

/** The names that pvecm accepts for a cluster (docs/dev/facts/proxmox.md#create). */
export const clusterName = z
  .string()
  .refine(
    (name) => isNodeName(name) && name.length <= 15,
    "1 to 15 letters, digits and hyphens, with no hyphen at either end",
  );

/** The explanation of a risk. It has a `name` if users type another name than the code uses. */
type RiskHelp = string | { readonly name: string; readonly help: string };

/**
 * Declares `--accept-risk`. `reads` lists the risks that the command acts on, and its help explains exactly those. The
 * command receives the keys of `reads`.
 */
export function riskFlag<Risk extends string>(reads: Readonly<Record<Risk, RiskHelp>>) {
  const risks = (Object.entries(reads) as [Risk, RiskHelp][]).map(([key, help]) =>
    typeof help === "string" ? { key, name: key, help } : { key, ...help },
  );
  const names = risks.map(({ name }) => name);
  const takes = z
    .array(z.enum(names, `expected one of: ${names.join(", ")}`))
    .default([])
    .transform((typed) => risks.filter(({ name }) => typed.includes(name)).map(({ key }) => key));
  return [
    "--accept-risk <RISK...>",
    "accept a risk that --yes does not cover (see below)",
    takes,
    risks,
  ] as const satisfies Flag;
}

/** The secrets that can be passed in the environment. */
const NAMES = [
  "TAILMOX_AUTH_KEY",
  "TAILMOX_API_TOKEN",
  "TAILMOX_OAUTH_CLIENT_ID",
  "TAILMOX_OAUTH_CLIENT_SECRET",
] as const;
type Name = (typeof NAMES)[number];

const taken = new Map<Name, string>();

/** Removes the secrets from the environment before any command runs, so that child processes do not inherit them. */
export function takeSecrets(): void {
  for (const name of NAMES) {
    const value = process.env[name];
    delete process.env[name];
    if (value) taken.set(name, value);
  }
}

/** The value that the variable had when tailmox started. */
export function givenSecret(name: Name): string | undefined {
  return taken.get(name);
}

/** Flags for a login to the tailnet. */
export const loginFlags = {
  authKeyFile: [
    "--auth-key-file <FILE>",
    "read the tailnet auth key from FILE, or from standard input if FILE is -",
    z.string().optional(),
  ],
  // It works like Tailscale's flag, including file:PATH. It is hidden, because other users can briefly see its value.
  authKey: ["--auth-key <KEY>", "", z.string().optional()],
  loginServer: [
    "--login-server <URL>",
    "URL of your own control server, such as Headscale",
    z.url({ protocol: /^https?$/ }).optional(),
  ],
} as const satisfies Flags;

/** Reads the auth key from a flag, a file, standard input or the environment. Throws E_SECRET if it is not one. */
export async function readAuthKey(
  given: Partial<Pick<Given<typeof loginFlags>, "authKey" | "authKeyFile" | "loginServer">>,
): Promise<string | undefined> {
  const file = given.authKeyFile ?? /^file:(.+)$/.exec(given.authKey ?? "")?.[1];
  const text =
    file === undefined
      ? (given.authKey ?? givenSecret("TAILMOX_AUTH_KEY"))
      : await readSecretFile(file, "--auth-key-file");
  if (text === undefined) return undefined;
  if (file === undefined && given.authKey !== undefined)
    console.error("!! Other users can see a key on the command line. Use --auth-key-file instead.");
  const flag = given.authKey === undefined ? "TAILMOX_AUTH_KEY" : "--auth-key";
  return parseAuthKey(text, file === undefined ? flag : sourceName(file), given.loginServer);
}

/** Reads the file with a secret that `flag` names. "-" is standard input. Throws E_SECRET. */
export async function readSecretFile(path: string, flag: string): Promise<string> {
  // Otherwise tailmox would seem to hang.
  if (path === "-" && process.stdin.isTTY)
    console.error(`Enter the text for ${flag}, then press Ctrl-D. It will be visible.`);
  try {
    return await readGiven(path);
  } catch (cause) {
    const fix = "name a file that contains the secret, or use - for standard input";
    // People give the secret itself in place of a file, so only what is clearly a path is repeated.
    if (path !== "-" && !existsSync(path) && !/^\.{0,2}\/[\w./-]+$/.test(path)) {
      throw new UserError("E_SECRET", `the file for ${flag} could not be read`, {
        likely: "there is no such file in this directory, or you gave the secret itself",
        fix,
      });
    }
    throw new UserError("E_SECRET", `${sourceName(path)} could not be read`, {
      likely: messageOf(cause),
      fix,
      cause,
    });
  }
}

/** What messages call a file that the user has named. */
export function sourceName(path: string): string {
  return path === "-" ? "standard input" : path;
}

export const withSnapshotsFlag = [
  "--with-snapshots <NAMES>",
  "your own snapshots that may be deleted with the data, separated by commas",
  z
    .string()
    .regex(/^[\w.: -]+(?:,[\w.: -]+)*$/, "expected the names of snapshots, such as before-upgrade,test")
    .transform((names) => names.split(","))
    .optional(),
] as const;

/** The values of --map-bridge, as the new bridge by the old one. */
export const bridgePairs = z
  .array(z.string().regex(/^[\w.-]+=[\w.-]+$/, "expected two bridges, such as vmbr1=vmbr0"))
  .default([])
  .transform((pairs) => pairs.map((pair) => pair.split("=")))
  .refine((pairs) => new Set(pairs.map(([old]) => old)).size === pairs.length, "a bridge is mapped twice")
  .transform((pairs) => new Map(pairs.map(([old = "", bridge = ""]) => [old, bridge])));

/** The resolver would take a name that begins with a digit, such as 10, for an address. */
export const newHostname = z
  .string()
  .refine(
    (name) => isNodeName(name) && /^(?!localhost$)[a-z][a-z0-9-]{0,62}$/.test(name),
    "expected a name such as pve2, of lower-case letters, digits and hyphens",
  );
