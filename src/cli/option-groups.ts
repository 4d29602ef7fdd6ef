/** How each command's help groups its options. test/static/help-groups.test.ts checks that every option has a place. */

/** The few options that most people need. They come first. */
export const MAIN = "Options";
const OTHER = "Other options";
const COMMON = "Common options";

/** The groups of the options that many commands have, unless a command below gives them another. */
export const SHARED: Groups = {
  [OTHER]: "--tag --api-url --accept-risk",
  [COMMON]: "--dry-run --yes --json --verbose --log-file --version --help",
};

/** Each heading with its options, in the order in which they are shown. */
type Groups = Readonly<Record<string, string>>;

const CONFLICTS = { "If a name or a VMID is already in use": "--rename --renumber --restart-guests" };
const POLICY_RULES = {
  "Who has access": "--admins --admin-ssh --guest-users",
  "What the rules cover": "--qdevice --guest-subnet --service --no-web --no-console --no-migration",
};
const CREDENTIALS = { [MAIN]: "--credentials" };

export const OPTION_GROUPS: Readonly<Record<string, Groups>> = {
  setup: {
    [MAIN]: "--join --site --skip",
    "Without questions": "--yes --create --password-file --webhook-file --qdevice --start-without-quorum",
    Tailnet: "--credentials --auth-key-file --login-server --api-url --tag --web",
    ...CONFLICTS,
    Timeouts: "--wait --login-timeout --join-timeout --boot-timeout",
    [OTHER]: "--cluster-name --without",
  },
  status: { [MAIN]: "--watch" },
  doctor: { [MAIN]: "--fix --space --dismiss", [OTHER]: "--wait" },
  replicate: {
    [MAIN]: "--auto --all --now",
    "When and how fast": "--schedule --rate --window",
    "Carry the initial sync on a disk": "--seed-to --seed-from",
    "Data that stays at home": "--leave-out",
    "Stop replicating": "--remove --keep",
  },
  restore: {
    [MAIN]: "--list --as --mount --unmount",
    "Delete a point": "--delete --keep-files --with-snapshots",
  },
  failover: {
    [MAIN]: "--test --all --from --accept-risk",
    "If the other node differs": "--change-hardware --map-bridge --restore-to",
    "Test failovers": "--boot-timeout --skip-hookscripts",
    "After a failover": "--unreplicated --delete --with-snapshots --keep-settings",
  },
  failback: { [MAIN]: "--restart --rate", [OTHER]: "--undo" },
  upgrade: { [MAIN]: "--tailmox-only --move", [OTHER]: "--wait" },
  migrate: { [MAIN]: "--all --from --restart --rate", [OTHER]: "--map-bridge" },
  "network enable": { [MAIN]: "--lan" },
  "network set": { [MAIN]: "--address --home", [OTHER]: "--card --bridge" },
  "monitor on": { [MAIN]: "--webhook-file --heartbeat --after" },
  "monitor off": { [MAIN]: "--purge" },
  recover: { [MAIN]: "--accept-risk", "After a split brain": "--keep --put-back --dismiss --renumber" },
  support: { [MAIN]: "--out" },
  up: {
    [MAIN]: "--create --join --site --auth-key-file --password-file",
    "Tailnet and web interface": "--login-server --tag --web --service --staging",
    ...CONFLICTS,
    Timeouts: "--wait --login-timeout --join-timeout",
    [OTHER]: "--cluster-name --start-without-quorum --without --to-lan",
  },
  "tailnet policy print": { [MAIN]: "--for --style", ...POLICY_RULES },
  "tailnet policy check": { [MAIN]: "--remote --credentials --for", ...POLICY_RULES, [OTHER]: "--member" },
  "tailnet policy apply": { ...CREDENTIALS, ...POLICY_RULES, [OTHER]: "--style --no-tests --backup-dir" },
  "tailnet policy undo": { ...CREDENTIALS, [OTHER]: "--backup-dir" },
  "tailnet key create": { [MAIN]: "--credentials --out --reusable --expiry" },
  "tailnet key revoke": CREDENTIALS,
  "tailnet devices list": CREDENTIALS,
  "tailnet devices prune": CREDENTIALS,
  "tailnet service define": { ...CREDENTIALS, [OTHER]: "--name" },
  "tailnet service status": { [MAIN]: "--credentials --wait", [OTHER]: "--name" },
  "tailnet service remove": { ...CREDENTIALS, [OTHER]: "--name" },
  check: { [MAIN]: "--password-file" },
  admit: { [MAIN]: "--peer --fingerprint", [OTHER]: "--wait" },
  "qdevice add": { [MAIN]: "--address" },
  latency: { [MAIN]: "--duration --watch --save", [OTHER]: "--csv" },
  forecast: { [MAIN]: "--matrix --settings --ha", [OTHER]: "--without --seed" },
  tune: {
    [MAIN]: "--undo --to",
    Forecast: "--matrix --settings --ha --without --seed",
    [OTHER]: "--confirm-within",
  },
  "bandwidth measure": { [MAIN]: "--up --down" },
  leave: { [MAIN]: "--accept-risk" },
  remove: { [MAIN]: "--stolen --accept-risk --credentials" },
  undo: { [MAIN]: "--tailscale --rename" },
  "testbed create": {
    [MAIN]: "--template --image --nodes",
    "Names and hardware": "--prefix --vmid --storage --bridge --memory --cores",
    [OTHER]: "--snapshot --boot-timeout",
  },
  "testbed revert": { [MAIN]: "--snapshot --credentials", [OTHER]: "--boot-timeout" },
  "testbed run": { [MAIN]: "--on --timeout" },
  "testbed start": { [MAIN]: "--boot-timeout" },
  "testbed stop": { [MAIN]: "--boot-timeout" },
  "testbed try": {
    [MAIN]: "--auth-key-file --credentials --report",
    [OTHER]: "--login-server --cluster-name --snapshot --boot-timeout",
  },
  "testbed destroy": { ...CREDENTIALS, [OTHER]: "--boot-timeout" },
};

/** Sorts the options of a command, such as "monitor on", under their headings. One without a place is under OTHER. */
export function groupOptions<T>(
  command: string,
  options: readonly T[],
  nameOf: (option: T) => string,
): Map<string, T[]> {
  const places = [OPTION_GROUPS[command] ?? {}, SHARED]
    .flatMap((groups) => Object.entries(groups))
    .flatMap(([heading, names]) => names.split(" ").map((name) => ({ heading, name })));
  const placeOf = (option: T) => places.findIndex(({ name }) => name === nameOf(option));
  const sorted = options.toSorted((a, b) => placeOf(a) - placeOf(b));
  const grouped = Map.groupBy(sorted, (option) => places[placeOf(option)]?.heading ?? OTHER);
  const headings = [...new Set(places.map(({ heading }) => heading))];
  return new Map([...grouped].toSorted(([a], [b]) => headings.indexOf(a) - headings.indexOf(b)));
}
