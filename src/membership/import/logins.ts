import { z } from "zod";
import { parseJson } from "../../host/json.ts";
import { trim } from "../../host/unix-text.ts";
import type { PveFiles } from "../../pve/files/pve-files.ts";
import { parseSections, setting } from "../../pve/files/section-file.ts";
import { editUserConfig, parseUserConfig } from "../../pve/files/user-config.ts";
import { datacenterOptions } from "./not-imported.ts";

interface Users {
  /** The cluster's user.cfg with the imported users. */
  readonly users: string;
  /** The host's users who are imported, or who are the same person as the cluster's user of that name. */
  readonly known: ReadonlySet<string>;
}

interface MergedLogins {
  /** The cluster's user.cfg and priv/tfa.cfg. */
  readonly users: string;
  readonly secondFactors: string;
  /** Lines for the plan, as in `Merge`. */
  readonly logins: readonly string[];
  readonly weakened: readonly string[];
  readonly left: readonly string[];
}

const ROOT = "root@pam";
const FACTORS = "priv/tfa.cfg";
/** The field of a user in user.cfg that Proxmox sets to "x" while the user has second factors. */
const KEYS = 8;

/**
 * Compares each login of the host with what it will be in the cluster (docs/dev/facts/proxmox.md#second-factors). Second
 * factors are imported only for users who have none there, because any one factor is enough to log in.
 */
export function mergeLogins(
  own: PveFiles,
  cluster: PveFiles,
  { users, known }: Users,
  before: PveFiles | undefined,
  nowS: number,
): MergedLogins {
  const [mine, theirs, former] = [own, cluster, before].map((files) => accountsOf(files, nowS));
  const file = parseFactors(cluster);
  const [ownSite, clusterSite] = [datacenterOptions(own), datacenterOptions(cluster)];
  // A security key answers only the site for which it was registered.
  const worksThere = (kind: string) =>
    !["webauthn", "u2f"].includes(kind) || ownSite.get(kind) === clusterSite.get(kind);
  const moved = new Map<string, Factors>();
  const logins: string[] = [];
  const left: string[] = [];
  const weakened = parseFactors(own) ? [] : [`this host's /etc/pve/${FACTORS} has an unknown format`];
  for (const [name, here] of mine ?? []) {
    const there = theirs?.get(name);
    // A Linux account logs in as the cluster's user of its name, whoever that is.
    if (!known.has(name) && !(there && name.endsWith("@pam"))) continue;
    const kinds = kindsOf(here.factors);
    const required = requiredKind(cluster, name);
    // Proxmox can verify a Yubico OTP only with the API key of a realm that requires it.
    const working = kinds.filter((kind) =>
      kind === "yubico" ? required === kind : kind !== "recovery" && worksThere(kind),
    );
    const hasOwn = kindsOf(there?.factors).length > 0;
    if (hasOwn) {
      if (idsOf(here.factors) !== idsOf(there?.factors))
        logins.push(
          `${name} will need the cluster's second factor on this host${kinds.length > 0 ? ", instead of the present one" : ""}.`,
        );
    } else if (kinds.length > 0) {
      const obstacle =
        (!file && `the cluster's /etc/pve/${FACTORS} has an unknown format`) ||
        (!known.has(name) && "the cluster's user of this name may be a different person") ||
        (former?.get(name)?.isMarked && "the cluster has removed it since this host left") ||
        (there && working.length === 0 && "it would not work in the cluster");
      if (obstacle) weakened.push(`${name} would lose the second factor, because ${obstacle}`);
      else moved.set(name, here.factors);
      if (!obstacle && there) logins.push(nowRequired(name));
      if (!obstacle && !kinds.every(worksThere))
        logins.push(
          `The security keys of ${name} will stop working, because the cluster has other WebAuthn or U2F settings.`,
        );
    }
    const after = kindsOf(moved.get(name) ?? there?.factors);
    if (required && required !== requiredKind(own, name) && !after.includes(required))
      logins.push(`${name} cannot log in after the join without a second factor of the type ${required}.`);
    if (!there) continue;
    if (here.validUntil < there.validUntil)
      weakened.push(
        here.validUntil === 0
          ? `${name} is disabled or expired here, but could log in again`
          : `${name} would lose the expiry date that is set here`,
      );
    else if (there.validUntil < here.validUntil)
      logins.push(
        `${name} ${there.validUntil === 0 ? "is disabled or expired" : "has an expiry date"} in the cluster, which will apply to this host's web interface too.`,
      );
    if (known.has(name) && ![there.email, former?.get(name)?.email, ""].includes(here.email))
      left.push(`the email address of ${name}: notifications use the cluster's`);
  }
  const realms = droppedRequirements(own, cluster);
  return {
    users: withMarks(users, new Set(moved.keys())),
    secondFactors:
      moved.size === 0
        ? (cluster.get(FACTORS) ?? "")
        : JSON.stringify({ ...file, users: { ...file?.users, ...Object.fromEntries(moved) } }),
    logins,
    weakened: [...weakened, ...realms],
    left,
  };
}

function nowRequired(name: string): string {
  return (
    `${name} keeps this host's second factor, and will need it in the web interface of every node. Programs ` +
    "with that user's password will need an API token. Without quorum such a login can fail, but SSH is not " +
    `affected. To remove the second factor, run: pveum user tfa delete ${name}`
  );
}

const factorsJson = z.looseObject({ users: z.record(z.string(), z.looseObject({})).optional() });
const entriesJson = z.array(z.object({ id: z.string().optional(), enable: z.unknown().optional() }));

/** A user's second factors by kind, such as "totp". */
type Factors = Readonly<Record<string, unknown>>;

function parseFactors(files: PveFiles | undefined) {
  return factorsJson.safeParse(parseJson(trim(files?.get(FACTORS) ?? "") || "{}")).data;
}

function enabledIn(entries: unknown) {
  return (entriesJson.safeParse(entries).data ?? []).filter(({ enable }) => enable !== false);
}

function kindsOf(factors: Factors = {}): string[] {
  return Object.keys(factors).filter((kind) =>
    kind === "recovery" ? factors[kind] !== null : enabledIn(factors[kind]).length > 0,
  );
}

/** Identifies the factors without their counters, which a login changes. */
function idsOf(factors: Factors = {}): string {
  const ids = kindsOf(factors).flatMap((kind) => [kind, ...enabledIn(factors[kind]).map(({ id }) => id)]);
  return ids.sort().join();
}

function accountsOf(files: PveFiles | undefined, nowS: number) {
  const factors = parseFactors(files)?.users ?? {};
  const users = parseUserConfig(withRoot(files?.get("user.cfg") ?? "")).filter(({ kind }) => kind === "user");
  return new Map(
    users.map(({ name, fields }) => {
      const [, , enable = "", expire, , , email = ""] = fields.map((field) => trim(field));
      const end = Number(expire) || Number.POSITIVE_INFINITY;
      const validUntil = ["", "0"].includes(enable) || end < nowS ? 0 : end;
      return [name, { validUntil, email, isMarked: Boolean(fields[KEYS]), factors: factors[name] ?? {} }];
    }),
  );
}

/** Root exists even if the file does not list it. */
function withRoot(users: string): string {
  const isListed = parseUserConfig(users).some(({ kind, name }) => kind === "user" && name === ROOT);
  return isListed ? users : `user:${ROOT}:1:0::::::\n${users}`;
}

function withMarks(users: string, names: ReadonlySet<string>): string {
  return editUserConfig(names.has(ROOT) ? withRoot(users) : users, ({ kind, name, fields }) =>
    kind === "user" && names.has(name) && !fields[KEYS]
      ? [...Array.from({ length: KEYS }, (_, index) => fields[index] ?? ""), "x", ""]
      : fields,
  );
}

/** The kind of second factor that a realm, or the realm of a user, requires. */
function requiredKind(files: PveFiles, userOrRealm: string): string | undefined {
  const id = userOrRealm.split("@").at(-1);
  const realm = parseSections(files.get("domains.cfg") ?? "").find((one) => one.id === id);
  const type = /\btype=(\w+)/.exec((realm && setting(realm, "tfa")) ?? "")?.[1];
  return type === "oath" ? "totp" : type;
}

/**
 * Importing such a requirement would lock out the cluster's users who have no second factor. Any other realm is
 * imported as a whole or not at all.
 */
function droppedRequirements(own: PveFiles, cluster: PveFiles): string[] {
  return ["pam", "pve"]
    .filter((realm) => requiredKind(own, realm) && !requiredKind(cluster, realm))
    .map((realm) => `the realm "${realm}" would no longer require a second factor`);
}
