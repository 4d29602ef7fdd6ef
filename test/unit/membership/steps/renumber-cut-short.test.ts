import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { cp, mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import RESTORE_RENAME from "../../../../src/failover/from-backup/restore-rename.pl" with { type: "text" };
import { openGate } from "../../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { noJournal } from "../../../../src/host/log.ts";
import {
  finishRenumbering,
  renumberGuests,
  unfinishedRenumbering,
} from "../../../../src/membership/import/renumber.ts";

/**
 * The real programs in perl, on files below a folder, with the lab's modules, each of which ends the process at the
 * change whose number is in CUT_AT, or fails at the one in FAIL_AT. Only the storages are simulated here: a disk is a
 * file in the folder of its storage, and so is a snapshot on LVM-thin.
 */
const STORAGE = `package PVE::Storage;
use strict;
sub path { "$ENV{ROOT}/" . $_[-1] =~ s!:(?:base[^/]*/)?!/!r }
sub config { { ids => { thin => { type => 'lvmthin', vgname => 'thin' } } } }
sub volume_size_info { -e path($_[1]) ? 0 : undef }
sub rename_volume {
  my ($config, $old, $vmid, $name) = @_;
  die "zfs error: cannot rename '$old': dataset is busy\\n" if unlink "$ENV{ROOT}/busy";
  mkdir "$ENV{ROOT}/local/$vmid";
  my $new = path($old =~ /^local:/ ? "local:$vmid/$name" : $old =~ s/:.*/:$name/r);
  die "target volume '$name' already exists\\n" if -e $new;
  PVE::Tools::change(sub { rename(path($old), $new) or die "$!\\n" });
}
sub PVE::Storage::LVMPlugin::lvm_list_volumes { +{ thin => { map { (s!.*/!!r, {}) } glob "$ENV{ROOT}/thin/*" } } }
1;
`;
const COUNTED = `
my $changes = 0;
sub change {
  my $number = $changes++;
  kill 'KILL', $$ if ($ENV{CUT_AT} // -1) == $number;
  $_[0]->();
  die "timed out, although it happened\\n" if ($ENV{FAIL_AT} // -1) == $number;
}
sub run_command {
  my ($program, $group, $old, $new) = @{ $_[0] };
  die "unexpected $program\\n" if $program ne 'lvrename';
  change(sub { rename("$ENV{ROOT}/$group/$old", "$ENV{ROOT}/$group/$new") or die "$!\\n" });
}
{
  no warnings 'redefine';
  my $set = \\&file_set_contents;
  *file_set_contents = sub { my @file = @_; change(sub { $set->(@file) }) };
}
1;
`;

type Files = Readonly<Record<string, string>>;
type Kind = "qemu" | "lxc";
const TOOLS = { qemu: "qm", lxc: "pct" } as const;

const COMMON: Files = {
  "etc/pve/firewall/105.fw": "rules\n",
  "etc/pve/jobs.cfg": "vzdump: a\n\tvmid 105\n",
  "etc/pve/vzdump.cron": "0 2 * * * root vzdump 105 --quiet 1\n",
  "etc/pve/user.cfg": "pool:web::105::\nacl:1:/vms/105:root@pam:PVEAdmin:\n",
  "etc/pve/storage.cfg": "dir: local\n\tpath /local\n\nlvmthin: thin\n\tvgname thin\n",
  "local/105/vm-105-disk-0.raw": "first",
};
const FILES: Readonly<Record<Kind, Files>> = {
  qemu: {
    ...COMMON,
    "etc/pve/nodes/pve1/qemu-server/105.conf":
      "#mine\nname: x\nscsi0: local:105/vm-105-disk-0.raw\nscsi1: local:105/vm-105-disk-1.raw\n",
    "local/105/vm-105-disk-1.raw": "second",
  },
  lxc: {
    ...COMMON,
    "etc/pve/nodes/pve1/lxc/105.conf":
      "mp0: /srv,mp=/srv\nrootfs: thin:vm-105-disk-0\nunused0: local:105/vm-105-disk-0.raw\n\n[one]\nrootfs: thin:vm-105-disk-0\n",
    "etc/pve/nodes/pve1/lxc/107.conf": "mp0: local:105/vm-105-disk-0.raw,mp=/shared\n",
    "thin/vm-105-disk-0": "root",
    "thin/snap_vm-105-disk-0_one": "older root",
    "thin/snap_vm-105-disk-0_two": "oldest root",
  },
};
/** The first is generated at each start, and the second is the user's. */
const [GENERATED, HOOK] = [{ "var/lib/lxc/105/config": "old" }, { "var/lib/lxc/105/hook.sh": "mine" }];

const before = (kind: Kind): Files => ({ ...FILES[kind], ...(kind === "lxc" && { ...GENERATED, ...HOOK }) });
const after = (kind: Kind): Files => ({
  ...Object.fromEntries(
    Object.entries(FILES[kind]).map((entry) => entry.map((text) => text.replaceAll("105", "110"))),
  ),
  ...(kind === "lxc" && HOOK),
});

let folder: string;
let modules: string;

beforeAll(async () => {
  folder = await mkdtemp(join(tmpdir(), "renumber-"));
  modules = join(folder, "perl");
  await cp(join(projectDir, "lab/pve/perl"), join(modules, "PVE"), { recursive: true });
  const tools = await readFile(join(modules, "PVE/Tools.pm"), "utf8");
  await writeFile(
    join(modules, "PVE/Tools.pm"),
    tools.replace(/\n1;\n$/, () => COUNTED),
  );
  await writeFile(join(modules, "PVE/Storage.pm"), STORAGE);
  const others = {
    QemuServer: "sub check_running { 0 }",
    QemuConfig: "sub lock_config { $_[2]->() }",
    "LXC/Config": "sub lock_config { $_[2]->() }",
  };
  for (const [name, text] of Object.entries(others)) {
    await writeFile(join(modules, `PVE/${name}.pm`), `package PVE::${name.replace("/", "::")}; ${text} 1;\n`);
  }
});
afterAll(() => rm(folder, { recursive: true }));

/** The commands that change /etc/pve without Perl. */
const PVE_TOOLS = new Set(["mkdir", "rmdir", "touch", "mv"]);

/** The change in perl, or the command, at which a run is ended, or the change in perl that fails. */
type Cut = Partial<Record<"perl" | "command" | "failure", number>>;

/** Proxmox's list of the guests, and at the same time of the volumes, on any storage. */
const LISTED = JSON.stringify(
  [105, 107].flatMap((vmid) =>
    ["local:105/vm-105-disk-0.raw", "local:105/vm-105-disk-1.raw", "thin:vm-105-disk-0"].map((volid) => ({
      ...{ vmid, volid, status: "stopped" },
    })),
  ),
);

/** A host below a folder. */
function hostAt(root: string, cut: Cut = {}) {
  const local = localTransport("pve1", root);
  let commands = 0;
  const counted = () => {
    if (cut.command !== undefined && commands++ === cut.command) throw new Error("cut");
  };
  const transport: Writer = {
    ...local,
    run: async (argv, options) => {
      if (argv[0] === "pvesh") return local.run(["echo", LISTED]);
      counted();
      if (argv[0] !== "perl") {
        if (!PVE_TOOLS.has(argv[0])) return local.run(["true"]);
        const [tool, ...args] = argv;
        return local.run([tool, ...args.map((arg) => arg.replace("/etc/pve", `${root}/etc/pve`))], options);
      }
      const [perl, flag, program = "", ...words] = argv;
      const here = program
        .replace(/(?<=\/etc\/pve\/)(?=qemu-server|lxc)/g, "nodes/pve1/")
        .replace(/(?=\/etc\/pve|\/var\/lib\/lxc)/g, root)
        .replace("system('sync')", "system('true')");
      const args = words.map((arg) => arg.replace(/^\/etc\/pve/, `${root}/etc/pve`));
      const env = {
        PERL5LIB: modules,
        ROOT: root,
        CUT_AT: `${cut.perl ?? -1}`,
        FAIL_AT: `${cut.failure ?? -1}`,
      };
      return local.run([perl, flag ?? "", here, ...args], { ...options, env });
    },
    remove: async (path) => {
      counted();
      await local.remove(path);
    },
  };
  return openHost(transport, openGate(noJournal), noJournal);
}

async function filled(kind: Kind, name: string): Promise<string> {
  const root = join(folder, `${kind}-${name}`);
  for (const [path, text] of Object.entries(before(kind))) {
    await mkdir(dirname(join(root, path)), { recursive: true });
    await writeFile(join(root, path), text);
  }
  return root;
}

async function filesOf(root: string): Promise<Record<string, string>> {
  const names = await readdir(root, { recursive: true, withFileTypes: true });
  const files = names.filter((each) => each.isFile()).map((each) => join(each.parentPath, each.name));
  const texts = files.map(
    async (file) => [file.slice(root.length + 1), await readFile(file, "utf8")] as const,
  );
  return Object.fromEntries(await Promise.all(texts));
}

/** Gives whether the run was cut at all. What it left is finished as the beginning of the next one does it. */
async function cutAndFinish(kind: Kind, root: string, cut: Cut): Promise<boolean> {
  const step = renumberGuests("pve1", [{ tool: TOOLS[kind], from: 105, to: 110 }]);
  const first = await step.do(hostAt(root, cut), () => undefined).catch(() => undefined);
  const host = hostAt(root);
  const left = await unfinishedRenumbering(host, "pve1");
  const rest = left.length > 0 ? finishRenumbering("pve1", left) : step;
  if (!(await rest.check?.(host))) await rest.do(host, () => undefined);
  expect(await filesOf(root)).toEqual(after(kind));
  expect(await step.check?.(host)).toBe(true);
  return first === undefined;
}

describe.each<Kind>(["qemu", "lxc"])("the renumbering of a guest of the type %s", (kind) => {
  test.each(["perl", "command"] as const)(
    "is finished by the next run if it is ended at any change (%s)",
    async (where) => {
      let at = 0;
      while (await cutAndFinish(kind, await filled(kind, `${where}-${at}`), { [where]: at })) at += 1;
      expect(at).toBeGreaterThan(4);
    },
  );

  test("is reverted if any rename reports a failure, even one that has happened", async () => {
    const step = renumberGuests("pve1", [{ tool: TOOLS[kind], from: 105, to: 110 }]);
    const renames = Object.keys(FILES[kind]).filter((path) => !path.startsWith("etc/")).length;
    for (let failure = 0; failure < 2 + renames; failure++) {
      const root = await filled(kind, `failure-${failure}`);
      await expect(step.do(hostAt(root, { failure }), () => undefined)).rejects.toMatchObject({
        code: "E_RENUMBER",
        likely: expect.stringContaining("timed out"),
      });
      expect(await filesOf(root)).toEqual(before(kind));
    }
  });
});

describe("a volume that is busy for a moment is renamed", () => {
  test("by a renumbering", async () => {
    const root = await filled("qemu", "busy");
    await writeFile(join(root, "busy"), "");
    expect(await cutAndFinish("qemu", root, {})).toBe(false);
  });

  test("by a restore", async () => {
    const root = await filled("qemu", "busy-restore");
    await writeFile(join(root, "busy"), "");
    const args = ["110", "local:105/vm-105-disk-0.raw", "vm-110-disk-0.raw"];
    const env = { PERL5LIB: modules, ROOT: root };
    await localTransport("pve1", root).run(["perl", "-MPVE::Tools", "-e", RESTORE_RENAME, ...args], { env });
    expect((await filesOf(root))["local/110/vm-110-disk-0.raw"]).toBe("first");
  });
});
