import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";

/** Two homes, each with a storage "nas" of its own, and guests that use it in every way there is. */
describeLab("hosts whose storages have one name become one cluster", () => {
  let fixture: Fixture;
  const sh = (host: string, script: string) => fixture.sh(host, script);

  beforeAll(async () => {
    const host = { release: "pve9", tailscale: true } as const;
    fixture = await startFixture("proof-storages", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { ...host, name: "pve1", site: "a" },
        { ...host, name: "pve2", site: "b" },
      ],
    });
    await sh("pve1", `${storage("/srv/one")}\n${job("nightly", "mode snapshot")}`);
    await sh(
      "pve2",
      [storage("/srv/two"), job("weekly", "fleecing enabled=1,storage=nas"), GUESTS].join("\n"),
    );
  });
  afterAll(() => fixture.close());

  test("guests start afterwards, and no backup is asked for where it would fail", async () => {
    const vm = "cat /etc/pve/local/qemu-server/100.conf";
    const before = await sh("pve2", vm);
    expect((await fixture.up("pve1", "--create")).exitCode).toBe(0);
    const joined = await fixture.up("pve2");
    expect(joined).toMatchObject({ exitCode: 0 });
    expect(joined.text).toContain('storage "nas" becomes "nas-pve2"');
    expect(joined.text).toContain(`backup job "nightly" does not include this host's guests`);

    expect(await sh("pve2", vm)).toBe(before.replace(/\bnas\b/g, "nas-pve2"));
    expect(await sh("pve2", "qm stop 100; qm start 100; qm status 100")).toContain("running");
    expect(await sh("pve2", "cat /etc/pve/local/lxc/101.conf")).toContain(
      "mp0: nas-pve2:101/vm-101-disk-1.raw,mp=/srv,replicate=0\nmp1: /srv/films,mp=/films,shared=1\n",
    );
    expect(await sh("pve2", "cat /etc/vzdump.conf")).toContain("storage: nas-pve2\n");

    const jobs = await sh("pve1", "cat /etc/pve/jobs.cfg");
    expect(jobs).toMatch(/^vzdump: nightly\n(?:\t.*\n)*\tnode pve1\n/m);
    expect(jobs).toMatch(
      /^vzdump: weekly\n(?:\t.*\n)*\tfleecing enabled=1,storage=nas-pve2\n(?:\t.*\n)*\tnode pve2\n/m,
    );
    // As Proxmox itself sees it: each has its own, and no other.
    const storages = "pvesm status | awk '$1 ~ /^nas/ { print $1, $3 }'";
    expect(await sh("pve2", storages)).toBe("nas disabled\nnas-pve2 active\n");
    expect(await sh("pve1", storages)).toBe("nas active\nnas-pve2 disabled\n");
  });
});

const storage = (path: string) => `set -e
mkdir -p ${path}/snippets
printf '\\ndir: nas\\n\\tpath ${path}\\n\\tcontent images,rootdir,snippets,backup\\n\\n' >> /etc/pve/storage.cfg`;

const job = (id: string, more: string) =>
  `printf '\\nvzdump: ${id}\\n\\tschedule 02:30\\n\\tall 1\\n\\tenabled 1\\n\\t${more}\\n\\tstorage nas\\n\\n' >> /etc/pve/jobs.cfg`;

/** A VM that runs, with cloud-init and a hook, and a container's configuration. */
const GUESTS = `echo '#cloud-config' > /srv/two/snippets/user.yml
printf '#!/bin/sh\\n' > /srv/two/snippets/hook.sh
chmod 755 /srv/two/snippets/hook.sh
echo 'storage: nas' >> /etc/vzdump.conf
qm create 100 --name web --memory 64 --scsi0 nas:1,format=qcow2
cat >> /etc/pve/local/qemu-server/100.conf <<END
cicustom: user=nas:snippets/user.yml
hookscript: nas:snippets/hook.sh
kvm: 0
vmstatestorage: nas
END
qm start 100
cat > /etc/pve/local/lxc/101.conf <<END
arch: amd64
hostname: files
memory: 64
mp0: nas:101/vm-101-disk-1.raw,mp=/srv,replicate=0
mp1: /srv/films,mp=/films,shared=1
rootfs: nas:101/vm-101-disk-0.raw,size=1G
END`;
