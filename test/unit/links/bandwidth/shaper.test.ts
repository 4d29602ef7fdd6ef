import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chmod, mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "../../../../src/host/run.ts";
import { shaperScript } from "../../../../src/links/bandwidth/shaper.ts";

const CONF = `totem {
  cluster_name: tailmox
}
nodelist {
  node {
    name: pve1
    nodeid: 1
    quorum_votes: 1
    ring0_addr: 100.64.0.1
  }
  node {
    ring0_addr: 100.64.0.2
    name: pve2
  }
  node {
    name: new
    ring0_addr: 100.64.0.9
  }
}
`;

/** The script with programs that note what they are asked, since a shaped interface takes root and a kernel. */
describe("the shaper script", () => {
  let folder: string;
  const program = async (name: string, text: string) => {
    await writeFile(join(folder, name), `#!/bin/sh\n${text}\n`);
    await chmod(join(folder, name), 0o755);
  };
  const shaper = async (verb: string, root: string, received = 0) => {
    const script = shaperScript({ total: 9_200, members: new Map([["pve2", 4_600]]), received }, 0)
      .replace("conf=/etc/corosync/corosync.conf", `conf=${folder}/conf`)
      .replace("saved=/run/tailmox-bandwidth", `saved=${folder}/saved`);
    await writeFile(join(folder, "shaper"), script);
    await writeFile(join(folder, "root"), root);
    await writeFile(join(folder, "log"), "");
    const env = { PATH: `${folder}:${process.env.PATH}` };
    const result = await run(["sh", join(folder, "shaper"), verb], { env });
    return { ...result, log: await Bun.file(join(folder, "log")).text() };
  };

  beforeAll(async () => {
    folder = await mkdtemp(join(tmpdir(), "tailmox-shaper-"));
    await mkdir(folder, { recursive: true });
    await writeFile(join(folder, "conf"), CONF);
    await program("uname", "echo pve1.example.com");
    await program("getent", 'echo "$2 STREAM"');
    await program(
      "tailscale",
      `echo "$2"; echo "fd7a::$(echo "$2" | cut -d. -f4)"; [ ! -e ${folder}/next ] || mv ${folder}/next ${folder}/conf`,
    );
    await program(
      "ip",
      `case "$*" in "address show"*) echo "  inet 100.64.0.1/32" ;; "link show"*) exit 1 ;; *) echo "ip $*" >>${folder}/log ;; esac`,
    );
    await program(
      "tc",
      `case "$*" in
        "qdisc show"*) echo "qdisc $(cat ${folder}/root) root refcnt 2" ;;
        *fq_codel) exit 2 ;;
        "qdisc add"*htb*) [ ! -e ${folder}/no-htb ] || exit 2; echo "htb 7a11:" >${folder}/root; echo "tc $*" >>${folder}/log ;;
        "qdisc del"*) echo "noqueue 0:" >${folder}/root; echo "tc $*" >>${folder}/log ;;
        *) echo "tc $*" >>${folder}/log ;;
      esac`,
    );
  });
  afterAll(() => rm(folder, { recursive: true, force: true }));

  test("gives corosync priority, limits each known node, and leaves the remainder to other traffic", async () => {
    const { log, exitCode, stdout, stderr } = await shaper("start", "noqueue 0:");
    expect({ exitCode, stdout, stderr }).toEqual({ exitCode: 0, stdout: "", stderr: "" });
    expect(log).toContain("classid 7a11:1 htb rate 9200kbit ceil 9200kbit");
    expect(log).toContain("classid 7a11:10 htb rate 2300kbit ceil 9200kbit");
    expect(log).toContain("classid 7a11:101 htb rate 3066kbit ceil 4600kbit");
    expect(log).toContain("parent 7a11:101 pfifo limit 30");
    expect(log).toContain("u32 match ip dst 100.64.0.2 flowid 7a11:101");
    expect(log).toContain("u32 match ip6 dst fd7a::2 flowid 7a11:101");
    expect(log).not.toContain("100.64.0.1");
  });

  test("gives corosync priority in incoming traffic if the other nodes could saturate the downlink", async () => {
    const { log } = await shaper("start", "noqueue 0:", 46_000);
    expect(log).toContain("tc class add dev tailmox-in parent 7a11: classid 7a11:1 htb rate 46000kbit");
    expect(log).toContain("action mirred egress redirect dev tailmox-in");
    expect((await shaper("start", "noqueue 0:")).log).not.toContain("dev tailmox-in parent");
  });

  test("gives nodes that joined later BBR, but no class", async () => {
    const { log } = await shaper("start", "noqueue 0:");
    expect(log).toContain("ip route add 100.64.0.9 dev tailscale0 table 5260 congctl bbr");
    expect(log).not.toContain("dst 100.64.0.9");
  });

  test("sees an address that changes while it runs", async () => {
    await writeFile(join(folder, "next"), CONF.replace("100.64.0.2", "100.64.0.7"));
    const { log } = await shaper("start", "noqueue 0:");
    await writeFile(join(folder, "conf"), CONF);
    expect(log).toContain("u32 match ip dst 100.64.0.7 flowid 7a11:101");
  });

  test("leaves what somebody else has set, and says so", async () => {
    const { log, stdout } = await shaper("start", "tbf 8001:");
    expect(stdout).toContain("not shaped: tailscale0 has a qdisc of somebody else (tbf 8001:)");
    expect(log).not.toContain("tc ");
  });

  test("on a kernel without htb sets the rest, and says so", async () => {
    await writeFile(join(folder, "no-htb"), "");
    const { log, stdout, exitCode } = await shaper("start", "noqueue 0:");
    await rm(join(folder, "no-htb"));
    expect(exitCode).toBe(0);
    expect(stdout).toContain("not shaped: this kernel has no htb or u32");
    expect(log).toContain("congctl bbr");
    expect(log).not.toContain("tc class");
  });

  test("removes all of its settings when it stops", async () => {
    const { log } = await shaper("stop", "htb 7a11:");
    expect(log).toContain("tc qdisc del dev tailscale0 root");
    expect(log).toContain("ip -4 rule del priority 5260");
    expect((await shaper("stop", "tbf 8001:")).log).not.toContain("tc qdisc del");
  });
});

test("an invalid node name never reaches a script", () => {
  const shape = { total: 1_000, members: new Map([["x'; reboot; '", 1_000]]), received: 0 };
  expect(() => shaperScript(shape, 0)).toThrow("cannot be used in a systemd unit");
});
