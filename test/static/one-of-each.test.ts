import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

/** Something that tailmox does in one place, so that the simulator and the safety checks there cover every use. */
interface Rule {
  readonly what: string;
  readonly pattern: Pick<RegExp, "test">;
  /** The files and directories below src/ that implement it. */
  readonly home: readonly string[];
  /** Other files that may match, each with the reason. */
  readonly except?: Readonly<Record<string, string>>;
}

/** Matches two of these words in a row: in an array, a string, a pattern or a chain of comparisons. */
function listOfWords(words: string): RegExp {
  const word = `(?<![\\w-])(?:${words})(?![\\w-])`;
  return new RegExp(`${word}(?:",\\s*"|[,| ]|"\\s*(?:\\|\\||&&)\\s*[\\w.?]+ [!=]== "|":\\s*case ")${word}`);
}

const STORAGE_TYPES = listOfWords(
  "dir|btrfs|lvm|lvmthin|zfspool|nfs|cifs|glusterfs|cephfs|rbd|iscsi|iscsidirect|nvmeof|drbd|pbs|esxi",
);
const FILE_CONTENT = listOfWords("images|iso|vztmpl|backup|snippets|import");
const CONTENT_TYPES = new RegExp(`"images"|\\b(?:rootdir|vm-vol|vm-state|ct-vol)\\b|${FILE_CONTENT.source}`);

/** The families of keys that Proxmox extends. A single key, such as "hookscript", may be named anywhere. */
const CONFIG_KEYS = listOfWords(
  "ide|sata|scsi|virtio|efidisk|tpmstate|rootfs|mp|hostpci|usb|dev|serial|parallel|virtiofs|vmstate|runningcpu|runningmachine|vmgenid|bootdisk",
);

test.each([
  ["/^(?:hostpci|usb)\\d/", true],
  ['["vmstate", "runningcpu"]', true],
  ['settings.get("vmgenid")', false],
])("whether %s lists keys of a guest is recognized", (code, expected) => {
  expect(CONFIG_KEYS.test(code)).toBe(expected);
});

test.each([
  ['["nfs", "cifs"].includes(type)', true],
  ['"btrfs dir".split(" ")', true],
  ["/^(?:iscsi|nvmeof)$/", true],
  ['one.type === "rbd" || one.type === "cephfs"', true],
  ['storage.type === "lvmthin"', false],
  ['tool === "qm" ? "images" : other', true],
  ["`pvesm set a --content images,rootdir`", true],
  ["/:(?:iso|vztmpl)/", true],
  ['allowsContent(storage, "backup")', false],
])("whether %s needs the tables of storages is recognized", (code, expected) => {
  expect(STORAGE_TYPES.test(code) || CONTENT_TYPES.test(code)).toBe(expected);
});

/** The names of our own sentences. Another program's text is called `stderr`, `output` or `likely`, and may be matched. */
const SENTENCE =
  "(?:message|fix|title|why|what|detail|headline|refusal|reason|remark|summary|sentence|fault|trouble|advice)";
/** Removing a final full stop, escaping characters, and joining or splitting lines do not depend on the wording. */
const ANY_WORDING = String.raw`/\\\.\$/|/\[\^|"\\n"`;
const MATCHES_SENTENCE = new RegExp(
  [
    String.raw`\b${SENTENCE}\s*\??\.(?:includes|(?:starts|ends)With|indexOf|search|split|(?:match|replace)(?:All)?)\((?!${ANY_WORDING})`,
    String.raw`\.(?:test|exec)\((?:\w+\??\.)*${SENTENCE}\b`,
    // Codes have up to three words. The name of a step is shown as well.
    String.raw`\b${SENTENCE} [!=]== (?:\x60|"(?:[^" ]+ ){3}|[A-Z_]{4,}\b)|\bname [!=]== "\w+ `,
  ].join("|"),
);

test.each([
  ['error.message.includes("is locked")', true],
  ['step.title.replace(/^the /, "")', true],
  ["/^run /.test(finding?.fix)", true],
  ['need.reason\n  .split(" ")', true],
  ['summary === "without its hibernated memory"', true],
  ["reason !== AWAITS_OWNER", true],
  ['step.name === "hosts file"', true],
  ['refusal.why === "name taken"', false],
  ['message.replace(/\\.$/, "")', false],
  ['stderr.includes("dataset is busy")', false],
])("whether %s matches one of our sentences is recognized", (code, expected) => {
  expect(MATCHES_SENTENCE.test(code)).toBe(expected);
});

const RULES: readonly Rule[] = [
  {
    what: "matching our own sentences, which only the reader of a stored format may do",
    pattern: MATCHES_SENTENCE,
    home: ["failover-format", "holds", "network", "no-quorum", "scheduled-tests"].map(
      (name) => `state/records/${name}.ts`,
    ),
    // These only shape what is shown or logged. Nothing that changes a host may be added here.
    except: {
      "health/finding.ts": "It keeps the name of a node from being capitalized.",
      "health/situation/answer.ts": "It sets off the command in a fix, which another node may have stored.",
      "host/unattended.ts": "It keeps routine writes out of a service's log, and reads that log back.",
      "membership/remote/remote-up.ts": "It relays the progress that another host prints.",
      "membership/rename/preview.ts": "It gives a command that has failed the name that the host still has.",
      "monitor/page/format.ts": "It keeps the name of a node from being capitalized.",
      "monitor/page/sections.tsx": "It does not repeat a command that the fix has named.",
      "replication/auto/problems.ts": "It fills in a command's VMID, once it knows which guests share a fix.",
    },
  },
  {
    what: "recognizing the mark of a warning",
    pattern: /\.(?:startsWith|includes|replace|slice)\("!!|\/\^(?:\(\?:)?!!/,
    home: ["format.ts"],
  },
  {
    what: "the age of a recorded time, which may lie in the future",
    pattern:
      /(?:longTime\(|Math\.max\(0, (?:Math\.floor\(+)?)(?:nowMs|clock\.now\(\))(?: \/ 1000\))? - |Math\.max\(0, nowMs - /,
    home: ["ages.ts"],
    except: {
      "services/sync.ts": "it measures its own run",
      "pve/pmxcfs.ts": "a wait of unknown length must not count as a freeze",
      "monitor/sampler.ts": "both times are from one clock, and stale reports are dropped before",
    },
  },
  {
    what: "lists of storage types",
    // The table has one type in each row, so its home is recognized by its name.
    pattern: new RegExp(`const STORAGE_TYPES\\b|${STORAGE_TYPES.source}`),
    home: ["pve/traits/"],
    except: {
      "cluster/storages/servers.ts": "It reads the file systems of /etc/fstab, which have similar names.",
    },
  },
  { what: "lists of the keys of a guest's configuration", pattern: CONFIG_KEYS, home: ["pve/traits/"] },
  { what: "content types", pattern: CONTENT_TYPES, home: ["pve/traits/"] },
  {
    what: "commands for Proxmox's programs, ZFS and corosync",
    pattern:
      /\[\s*"(zfs|zpool|qm|pct|pvesr|ha-manager|pvecm|pvesh|corosync-(cmapctl|cfgtool|quorumtool|cpgtool|keygen))"(?!, "(qm|pct)")\s*[,\]]|\bpveshGet\(/,
    home: ["pve/", "storage-tools/"],
    except: {
      "host/read-only.ts": "It lists which of these commands a dry run may execute.",
      "testbed/": "It creates and controls VMs of its own, which no other feature does.",
    },
  },
  {
    what: "changing /etc/pve",
    pattern: { test: changesPve },
    home: ["pve/files/"],
    except: { "testbed/identity.ts": "It cleans up inside a cloned VM, through the guest agent." },
  },
  {
    what: "pausing and resuming replication jobs, and making HA ignore a guest",
    pattern:
      /\.set(?:Enabled|States)\(|\bsetHaStates\(|\beditResources\(|"--disable"|\bdisable: (?!\[|readonly)/,
    home: ["activity/pauses.ts", "pve/replication/replication.ts", "pve/ha.ts", "pve/ha/resources.ts"],
    except: {
      "pve/ha/stuck.ts": "It resets the memory of HA within one change, for guests that HA no longer runs.",
    },
  },
  {
    what: "ending or replacing a record that may hold such a pause",
    pattern: /\b(?:setSwitch|removeMigrationRecord)\(/,
    home: ["activity/pauses.ts", "state/records/"],
  },
  {
    what: "installing the hold service",
    pattern: /(?<!function )\bstartHoldService\(/,
    home: ["parts/holds.ts"],
  },
  {
    what: "installing the network service",
    pattern: /\binstallService\(/,
    home: ["guest-network/unit.ts"],
    except: { "guest-network/add-node.ts": "It is a step of the part with which a node adds itself." },
  },
  {
    what: "knowing ZFS",
    pattern: /\.zfs\b|\{(?: \w+,)* zfs(?:, \w+)* \}|from "[^"]*\/zfs\//,
    home: ["storage/zfs/", "storage/disks.ts", "storage-tools/probes.ts"],
    except: {
      "pve/nodes.ts": "It gives each node its ZFS commands.",
      "state/registry/zfs.ts": "It declares the names.",
      "settings/migration.ts": "It releases the holds of an earlier release, which the driver does not know.",
    },
  },
  {
    what: "creating, running, reversing and stopping Proxmox's replication",
    // Reading the jobs and their lock is open to all, and activity/ pauses and resumes them.
    pattern:
      /\breplication\s*\.(?!jobs|isIdle|setEnabled)\w+\(|await requestJobRemoval\(|\} = cluster\.replication\b/,
    home: ["storage/zfs/", "storage/thin/", "storage/disks.ts", "storage/replicas.ts"],
    except: {
      "membership/leave/": "It removes every entry of Proxmox that names the node, whoever has created it.",
      "health/checks/clocks.ts": "It only makes a job due that a wrong clock has postponed.",
    },
  },
  {
    what: "limiting the rate of a stream",
    pattern: /\bpaced\((?!\s*input:|[^;]*?, undefined, )/,
    home: ["storage/admission/admission.ts"],
  },
  { what: "systemd-run", pattern: /"systemd-run"/, home: ["host/transient.ts"] },
  { what: "daemon-reload", pattern: /"daemon-reload"/, home: ["host/unit.ts"] },
  {
    what: "reading the time and sleeping",
    pattern: /\b(Date\.now|performance\.now|Bun\.sleep\w*)\b|new Date\(\)/,
    home: ["host/clock.ts"],
    except: { "monitor/page/": "It runs in the browser." },
  },
  { what: "opening SSH connections", pattern: /\bsshTransport\b/, home: ["host/ssh.ts", "host/local.ts"] },
];

const sources = [...new Glob("**/*.{ts,tsx}").scanSync(join(projectDir, "src"))].sort().map((file) => ({
  file,
  code: readFileSync(join(projectDir, "src", file), "utf8").replace(/^\s*(\/\/|\/?\*).*/gm, ""),
}));

/** Matches a path in /etc/pve, and these names for one. */
function pvePath(names: readonly string[]): string {
  return ['[`"=]/etc/pve', ...names.map((name) => `\\b${name}\\b`)].join("|");
}

/** Adds the constants, and the functions that do nothing but return, whose value is made of such a path. */
function pathNames(code: string, known: readonly string[], prefix = ""): string[] {
  const definition = `${prefix}(?:const (\\w+|\\[[\\w, ]+\\]) =|function (\\w+)\\([^;]*?\\): string \\{\\s+return) (?!await|\\{)(.*)`;
  const names = [...known];
  for (const [, constant, name = constant ?? "", value = ""] of code.matchAll(new RegExp(definition, "g")))
    if (new RegExp(pvePath(names)).test(value)) names.push(...(name.match(/\w+/g) ?? []));
  return names;
}

const exportedPaths = sources.flatMap(({ code }) => pathNames(code, [], "export "));

/** Whether such a path is written or removed directly, or is the target of a program that changes files. */
function changesPve(code: string): boolean {
  const path = `(?:${pvePath(pathNames(code, exportedPaths))})`;
  const changes = [
    `\\.(?:write|remove)\\(\\s*[^,;]*${path}`,
    `\\[\\s*"(?:rm|rmdir|mv|mkdir|touch|ln|dd|tee|sed|flock|truncate|chmod)",[^\\]]*${path}`,
    `\\[\\s*"(?:cp|install)",[^\\]]*${path}[^,\\]]*,?\\s*\\]`,
  ];
  return new RegExp(changes.join("|")).test(code);
}

test.each([
  ['writer.write("/etc/pve/user.cfg", text, 0o640)', true],
  ["writer.remove(MASTER_CONF)", true],
  ['const [from, to] = [configPath(a, b), c];\nrun(["mv", "-T", from, to])', true],
  ['const probe = "/etc/pve/a";\nwriter.run(["mkdir", "-p", probe])', true],
  ['run(["cp", saved, "/etc/pve/user.cfg"])', true],
  ['run(["cp", "/etc/pve/user.cfg", saved])', false],
  ["const text = await host.text(MASTER_CONF);\nwriter.write(LOCAL_CONF, text, 0o644)", false],
])("whether %s changes /etc/pve is recognized", (code, expected) => {
  expect(changesPve(code)).toBe(expected);
});

test.each(RULES.map((rule) => [rule.what, rule] as const))("there is one place for %s", (_, rule) => {
  const allowed = [...rule.home, ...Object.keys(rule.except ?? {})];
  const users = sources.filter(({ code }) => rule.pattern.test(code)).map(({ file }) => file);
  expect(users.filter((file) => !allowed.some((path) => file.startsWith(path)))).toEqual([]);
  // An exception that is no longer needed must go, and a home without a match means that the pattern is outdated.
  expect(allowed.filter((path) => !users.some((file) => file.startsWith(path)))).toEqual([]);
});

// Features compare `cluster.here.name` with node names, and a command's `context.host` is called "this host".
test("every command opens its cluster with openOwnCluster", () => {
  const openers = sources.filter(
    ({ file, code }) => /^(?:commands|cli)\//.test(file) && /\bopenCluster\(/.test(code),
  );
  expect(openers.map(({ file }) => file)).toEqual(["cli/run.ts"]);
});

test("each unit has one installer, which its part and any command share", () => {
  const count = (code: string) => code.match(/\binstallUnit\(writer, \{\s*files\b/g)?.length ?? 0;
  expect(sources.filter(({ code }) => count(code) > 1).map(({ file }) => file)).toEqual([]);
});

/** Strings are matched too, so that a path in one is not taken for a pattern. */
const PATTERNS =
  /(unix\(\s*)?(?:new RegExp\(\s*(`.*?`)(?:,\s*"(\w+)")?|(?<=[\s([!]|\.\.\.)\/((?![ /*])(?:\\.|\[(?:\\.|[^\]\\\n])*\]|[^/\\\n[])+)\/([dgimsuy]*)(?=[.,;)\]\n]))|"(?:\\.|[^"\\\n])*"/g;

/** The patterns that need `unix` and lack it. One with the flag "u" means Unicode's white space on purpose. */
function barePatterns(code: string, isParser: boolean): string[] {
  return [...code.matchAll(PATTERNS)].flatMap(
    ([all, unix, built = "", given = "", source = built, flags = given]) => {
      const splits = isParser && !flags.includes("u") && /\\[sS]|(?<!\\)\.[*+]/.test(source);
      return !unix && (flags.includes("m") || splits) ? all : [];
    },
  );
}

test.each([
  ["text.split(/^(?=\\[)/m);", 1],
  ['new RegExp(`^a$`, "gm").test(text)', 1],
  ["const [, a] = /^#(.*)/.exec(line.split(/\\s/)[0]);", 2],
  ["text.split(unix(/^(?=\\[)/m));", 0],
  ['run(["grep", "in /etc/.*/m."], a / b / m);', 0],
])("the patterns that lack unix() in %s are found", (code, count) => {
  expect(barePatterns(code, true)).toHaveLength(count);
});

test("lines and words of other programs are matched with unix() of host/unix-text.ts", () => {
  // These read our own manual, and what people type or paste.
  const isOurs = (file: string) => /^(?:commands\/help|links\/forecast\/|state\/settings\/)/.test(file);
  const isParser = (file: string) =>
    /^(?:versions|placement|config-merge|storage|replica-plan)\//.test(file) ||
    /^(?:parts|holds|quorum|activity|cluster|space|state)\//.test(file) ||
    /^(?:pve|storage-tools|membership\/(?:import|leave|remove))\//.test(file);
  const found = sources.flatMap(({ file, code }) =>
    isOurs(file) ? [] : barePatterns(code, isParser(file)).map((one) => `${file}: ${one}`),
  );
  expect(found).toEqual([]);
});
