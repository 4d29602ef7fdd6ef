import { afterAll, beforeAll, expect, test } from "bun:test";
import { cp, mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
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
 * change whose number is in CUT_AT. Storages are the one thing that is played here: a disk is a file.
 */
const STORAGE = `package PVE::Storage;
use strict;
sub path { my ($folder) = $_[0] =~ /^local:(.*)$/; "$ENV{ROOT}/images/$folder" }
sub config { {} }
sub volume_size_info { -s path($_[1]) }
sub volume_has_feature { 1 }
sub rename_volume {
  my ($config, $old, $vmid, $name) = @_;
  mkdir "$ENV{ROOT}/images/$vmid";
  my $new = path("local:$vmid/$name");
  die "target volume '$name' already exists\\n" if -e $new;
  PVE::Tools::change(sub { rename(path($old), $new) or die "$!\\n" });
}
1;
`;
const COUNTED = `
my $changes = 0;
sub change {
  kill 'KILL', $$ if defined $ENV{CUT_AT} && $changes++ == $ENV{CUT_AT};
  $_[0]->();
}
{
  no warnings 'redefine';
  my $set = \\&file_set_contents;
  *file_set_contents = sub { my @file = @_; change(sub { $set->(@file) }) };
}
1;
`;

const FILES: Readonly<Record<string, string>> = {
  "etc/pve/nodes/pve1/qemu-server/105.conf":
    "#mine\nname: x\nscsi0: local:105/vm-105-disk-0.raw\nscsi1: local:105/vm-105-disk-1.raw\n",
  "etc/pve/firewall/105.fw": "rules\n",
  "etc/pve/jobs.cfg": "vzdump: a\n\tvmid 105\n",
  "etc/pve/user.cfg": "pool:web::105::\n",
  "etc/pve/storage.cfg": "dir: local\n\tpath /images\n",
  "images/105/vm-105-disk-0.raw": "first",
  "images/105/vm-105-disk-1.raw": "second",
};
const RENUMBERED = Object.fromEntries(
  Object.entries(FILES).map(([name, text]) => [name.replaceAll("105", "110"), text.replaceAll("105", "110")]),
);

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
  };
  for (const [name, text] of Object.entries(others)) {
    await writeFile(join(modules, `PVE/${name}.pm`), `package PVE::${name}; ${text} 1;\n`);
  }
});
afterAll(() => rm(folder, { recursive: true }));

/** The commands that change /etc/pve without Perl. */
const PVE_TOOLS = new Set(["mkdir", "rmdir", "touch", "mv"]);

/** A host below a folder; `cut` is the change in perl, or the command, at which a run is ended. */
function hostAt(root: string, cut: { perl?: number; command?: number } = {}) {
  const local = localTransport("pve1", root);
  let commands = 0;
  const counted = () => {
    if (cut.command !== undefined && commands++ === cut.command) throw new Error("cut");
  };
  const transport: Writer = {
    ...local,
    run: async (argv, options) => {
      if (argv[0] === "pvesh") return local.run(["echo", '{"status":"stopped"}']);
      counted();
      if (argv[0] !== "perl") {
        if (!PVE_TOOLS.has(argv[0])) return local.run(["true"]);
        const [tool, ...args] = argv;
        return local.run([tool, ...args.map((arg) => arg.replace("/etc/pve", `${root}/etc/pve`))], options);
      }
      const [perl, flag, program = "", ...words] = argv;
      const here = program
        .replaceAll("/etc/pve/qemu-server", "/etc/pve/nodes/pve1/qemu-server")
        .replaceAll("/etc/pve", `${root}/etc/pve`)
        .replace("system('sync')", "system('true')");
      const args = words.map((arg) => arg.replace(/^\/etc\/pve/, `${root}/etc/pve`));
      const env = { PERL5LIB: modules, ROOT: root, ...(cut.perl !== undefined && { CUT_AT: `${cut.perl}` }) };
      return local.run([perl, flag ?? "", here, ...args], { ...options, env });
    },
    remove: async (path) => {
      counted();
      await local.remove(path);
    },
  };
  return openHost(transport, openGate(noJournal), noJournal);
}

async function filled(name: string): Promise<string> {
  const root = join(folder, name);
  for (const [path, text] of Object.entries(FILES)) {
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
async function cutAndFinish(root: string, cut: { perl?: number; command?: number }): Promise<boolean> {
  const step = renumberGuests("pve1", [{ kind: "qemu", from: 105, to: 110 }]);
  const first = await step.do(hostAt(root, cut), () => undefined).catch(() => undefined);
  const host = hostAt(root);
  const left = await unfinishedRenumbering(host, "pve1");
  const rest = left.length > 0 ? finishRenumbering("pve1", left) : step;
  if (!(await rest.check?.(host))) await rest.do(host, () => undefined);
  expect(await filesOf(root)).toEqual(RENUMBERED);
  expect(await step.check?.(host)).toBe(true);
  return first === undefined;
}

test.each(["perl", "command"] as const)(
  "a renumbering that is ended at any change is finished by the next run (%s)",
  async (kind) => {
    let at = 0;
    while (await cutAndFinish(await filled(`${kind}-${at}`), { [kind]: at })) at += 1;
    expect(at).toBeGreaterThan(4);
  },
  60_000,
);
