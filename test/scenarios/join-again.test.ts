import { afterAll, beforeAll, expect, test } from "bun:test";
import { z } from "zod";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";

/** pve1 and pve2 were in use before: each has a pool "prod", a role "Starter", and a terraform@pve of its own. */
describeLab("who may do what, through a join, a leave, and a join again", () => {
  let fixture: Fixture;
  /** As the cluster has it after the first join. */
  let joined: unknown;

  beforeAll(async () => {
    const host = { release: "pve9", tailscale: true } as const;
    fixture = await startFixture("proof-join-again", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { ...host, name: "pve1", site: "a" },
        { ...host, name: "pve2", site: "b" },
      ],
    });
    await Promise.all([fill("pve1", THEIRS, [100]), fill("pve2", OWN, [200, 201])]);
    expect((await fixture.up("pve1", "--create")).exitCode).toBe(0);
  });
  afterAll(() => fixture.close());

  test("the joiner's people keep their rights on his guests, and get none on what was there", async () => {
    const { exitCode, text } = await fixture.up("pve2");
    expect(exitCode).toBe(0);
    await votes(2);
    for (const words of [
      "user terraform@pve: the cluster's user of this name may be a different person, and gets no permissions on this host's guests",
      "API token terraform@pve!tf: it would act as the cluster's terraform@pve",
      "permission of alice@pve on /storage/local: it would apply to this storage on every node",
      'pool "prod" becomes "prod-pve2"',
      'role "Starter" becomes "Starter-pve2"',
    ])
      expect(text).toContain(words);
    const users = await fixture.sh("pve1", "cat /etc/pve/user.cfg /etc/pve/priv/token.cfg");
    expect(users).toContain("acl:1:/vms/200:alice@pve,alice@pve!backup:PVEVMUser,Starter-pve2:\n");
    expect(users).not.toMatch(/terraform@pve!tf/);
    if (await isReal()) {
      expect(await privileges("alice@pve", "/vms/200")).toContain("VM.PowerMgmt");
      expect(await privileges("alice@pve", "/vms/100")).toEqual([]);
      expect(await privileges("alice@pve", "/storage/local")).toEqual([]);
      expect(await privileges("alice@pve", "/storage/own2")).toContain("Datastore.AllocateSpace");
    }
    joined = await settings();
  });

  test.each([1, 2])(
    "after a leave nothing names his guests, and after a join all is as before (%i)",
    async () => {
      expect((await fixture.tailmox("pve2", "leave", "--yes")).exitCode).toBe(0);
      await votes(1);
      expect(await fixture.sh("pve1", "cat /etc/pve/user.cfg")).not.toMatch(/\b20[01]\b|own2/);
      // Whoever gets the number next.
      await fixture.sh("pve1", "qm create 200 --name other --memory 16");
      if (await isReal()) expect(await privileges("alice@pve", "/vms/200")).toEqual([]);
      await fixture.sh("pve1", "qm destroy 200");
      const again = await fixture.up("pve2");
      expect(again.exitCode).toBe(0);
      expect(again.text).not.toMatch(/Renamed:|Not imported/);
      await votes(2);
      expect(await settings()).toEqual(joined);
    },
  );

  const votes = (count: number) =>
    waitForVotes(fixture.plan, fixture.plan.hosts.slice(0, count), { quorate: true, votes: count });

  const isReal = () => fixture.holds("pve1", "command -v pveum");

  /** What Proxmox makes of it, of which the mock knows nothing. */
  async function privileges(who: string, path: string): Promise<string[]> {
    const argv = `user permissions '${who}' --path ${path} --output-format json`;
    const held = z
      .record(z.string(), z.record(z.string(), z.unknown()))
      .parse(JSON.parse(await fixture.sh("pve1", `LC_ALL=C pveum ${argv}`)));
    return Object.keys(held[path] ?? {});
  }

  async function settings(): Promise<unknown> {
    const text = (path: string) => fixture.sh("pve1", `cat /etc/pve/${path}`);
    const files = ["user.cfg", "priv/token.cfg", "priv/shadow.cfg"].map(async (path) =>
      (await text(path)).split("\n").filter(Boolean).sort(),
    );
    const sections = ["storage.cfg", "jobs.cfg", "mapping/directory.cfg"].map(async (path) =>
      (await text(path))
        .split("\n\n")
        .map((part) => part.trim())
        .filter(Boolean)
        .sort(),
    );
    const paths = ["/access/acl", "/access/groups", "/access/roles", "/pools", "/cluster/backup", "/storage"];
    const answers = (await isReal())
      ? paths.map(async (path) => {
          // With stderr: Proxmox warns there of what it ignores.
          const said = await fixture.sh("pve1", `LC_ALL=C pvesh get ${path} --output-format json 2>&1`);
          // When a job runs next, the digest of a file, and the order in a list say nothing of what is in it.
          return z
            .array(z.record(z.string(), z.unknown()))
            .parse(JSON.parse(said))
            .map(({ digest: _, "next-run": __, ...row }) =>
              JSON.stringify(Object.entries(row).map(sorted).sort()),
            )
            .sort();
        })
      : [];
    return Promise.all([...files, ...sections, ...answers]);
  }

  async function fill(host: string, files: Readonly<Record<string, string>>, guests: readonly number[]) {
    const write = Object.entries(files).map(
      ([path, text]) =>
        `mkdir -p $(dirname /etc/pve/${path}); echo ${Buffer.from(text).toString("base64")} | base64 -d >/etc/pve/${path}`,
    );
    const create = guests.map((id) => `qm create ${id} --name vm${id} --memory 16`);
    await fixture.sh(host, ["set -e", "mkdir -p /srv/own2 /srv/iso", ...write, ...create].join("\n"));
  }
});

function sorted([key, value]: [string, unknown]): [string, unknown] {
  return [key, typeof value === "string" ? value.split(",").sort().join(",") : value];
}

const LOCAL = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,images\n\n";

const THEIRS = {
  "storage.cfg": LOCAL,
  "user.cfg": `user:bob@pve:1:0:::bob@example.com:Bob Meier::
user:root@pam:1:0::::::
user:terraform@pve:1:0::::::

group:admins:bob@pve:andere:

pool:prod:Produktion m%C3%BCller:100::

role:Starter:Sys.Audit,VM.Audit:

acl:1:/:terraform@pve:Administrator:
acl:1:/pool/prod:@admins:PVEVMAdmin:
`,
  "priv/shadow.cfg": "bob:$5$lMQ1kT0pP9aXz7Yb$another:\n",
  "mapping/directory.cfg": "share\n\tmap node=pve1,path=/srv/iso\n\n",
};

const OWN = {
  "storage.cfg": `${LOCAL}dir: own2\n\tpath /srv/own2\n\tcontent images\n\n`,
  "user.cfg": `user:alice@pve:1:0:%C3%84lice::alice@example.com:Alice%3A %C3%96, Chefin::
token:alice@pve!backup:0:1:f%C3%BCr Backups:
user:root@pam:1:0::::::
user:terraform@pve:1:0::::::
token:terraform@pve!tf:0:0::

group:gaeste:alice@pve:G%C3%A4ste:

pool:kunden:Kunden %C3%A4:::
pool:kunden/eins::201:own2:
pool:prod:meine prod:200::

role:Starter:VM.Audit,VM.PowerMgmt:

acl:1:/:alice@pve:PVEAuditor:
acl:1:/nodes/pve2:alice@pve:PVEAuditor:
acl:0:/pool/kunden:@gaeste:PVEVMUser:
acl:1:/storage/local:alice@pve:PVEDatastoreUser:
acl:1:/storage/own2:alice@pve:PVEDatastoreUser:
acl:1:/vms/200:alice@pve,alice@pve!backup:PVEVMUser,Starter:
acl:1:/vms/201:terraform@pve!tf:PVEVMAdmin:
`,
  "priv/shadow.cfg": "alice:$5$lMQ1kT0pP9aXz7Yb$something:\n",
  "priv/token.cfg":
    "alice@pve!backup 3f1c6a52-0b5d-4a77-9a43-5d1f0c9e7b11\nterraform@pve!tf 90b7d0f4-6a1e-4f0a-8f57-2c8e4d3a6b22\n",
  "jobs.cfg": `vzdump: nightly
	schedule 02:30
	all 1
	enabled 1
	mode snapshot
	storage local

vzdump: customers
	schedule sat 04:00
	enabled 1
	mode stop
	pool prod
	storage own2

`,
  "mapping/directory.cfg":
    "share\n\tmap node=pve2,path=/srv/iso\n\nonly2\n\tdescription his\n\tmap node=pve2,path=/srv/own2\n\n",
};
