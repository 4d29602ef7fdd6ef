import { describe, expect, test } from "bun:test";
import { readMembership } from "../../../src/cluster/membership.ts";
import { awayIn } from "../../../src/cluster/planned-absence.ts";
import { parseCorosyncConf } from "../../../src/pve/corosync/conf.ts";
import { describeCluster, parseMembers } from "../../../src/pve/membership.ts";
import { parseQuorum } from "../../../src/pve/quorum.ts";
import { PLANNED_ABSENCE_FILE } from "../../../src/state/records/planned-absence.ts";
import { RELEASES, recorded, recordedHost } from "../../recordings/recorded.ts";

const pve = (number: number, more: object = {}) => ({
  name: `pve${number}`,
  id: number * 10,
  votes: 1,
  link0: `100.64.0.${number}`,
  published: `100.64.0.${number}`,
  online: true,
  ...more,
});
const away = { online: false };

describe.each(RELEASES)("the place of a host with %s", (release) => {
  const place = (state: string) => readMembership(recordedHost(`${release}/${state}`));

  test("standalone, with what it has and what runs", async () => {
    expect(await place("standalone")).toEqual({ kind: "standalone", guests: 0, running: 0 });
    expect(await place("standalone-guests")).toEqual({ kind: "standalone", guests: 3, running: 1 });
  });

  test("a node, alone and with others", async () => {
    const cluster = { name: "tailmox", quorate: true, qdevice: false, links: 1, provisional: false };
    const votes = (count: number) => ({ expectedVotes: count, presentVotes: count });
    expect(await place("one-member")).toEqual({
      kind: "member",
      cluster: { ...cluster, ...votes(1), members: [pve(1)] },
    });
    expect(await place("three-members")).toEqual({
      kind: "member",
      cluster: { ...cluster, ...votes(3), members: [pve(1), pve(2), pve(3)] },
    });
    expect(await place("removed")).toEqual({
      kind: "member",
      cluster: { ...cluster, ...votes(2), members: [pve(1), pve(2)] },
    });
  });

  test("a QDevice counts, and is no node", async () => {
    expect(await place("third-vote")).toMatchObject({
      cluster: { qdevice: true, expectedVotes: 3, presentVotes: 3, members: [pve(1), pve(2)] },
    });
    const text = recorded(`${release}/third-vote`, "corosync-quorumtool -siH").stdout;
    expect(parseQuorum(text)).toMatchObject({ presentIds: [10, 20], device: "A,V,NMW" });
    // Neither was recorded: the host with the vote is away, and corosync-qdevice does not run.
    const other = (words: string) => parseQuorum(text.replaceAll("A,V,NMW", words))?.device;
    expect(["NA,NV,NMW", "NR"].map(other)).toEqual(["NA,NV,NMW", "NR"]);
  });

  test("without quorum it is a node, and the other one is away", async () => {
    expect(await place("no-quorum")).toMatchObject({
      kind: "member",
      cluster: { quorate: false, expectedVotes: 2, presentVotes: 1, members: [pve(1, away), pve(2)] },
    });
  });

  test("a node that may be off is off on purpose only while its sshd does not answer", async () => {
    const host = recordedHost(`${release}/three-members`);
    const awayWith = async (port: string) => {
      const status = recorded(`${release}/three-members`, "pvecm status");
      const stdout = status.stdout.replace(/^0x.* 100\.64\.0\.3\b.*$/m, "");
      const found = await readMembership({
        ...host,
        text: async (path) =>
          path === PLANNED_ABSENCE_FILE ? "100.64.0.3 pve3 catches-up\n" : host.text(path),
        run: async (argv) => ({
          ...status,
          durationMs: 1,
          stdout: argv[0] === "perl" ? `22 ${port}\n` : stdout,
        }),
      });
      return found.kind === "member" ? awayIn(found.cluster).map(({ name }) => name) : undefined;
    };
    expect([await awayWith("silent"), await awayWith("open")]).toEqual([["pve3"], []]);
  });

  test("while corosync is down it is still a node, with no votes present", async () => {
    const status = recorded(`${release}/no-quorum`, "pvecm status ~corosync-down").stdout;
    expect(parseQuorum(status)).toBeUndefined();
    const conf = await recordedHost(`${release}/three-members`).text("/etc/pve/corosync.conf");
    const members = parseMembers('{"nodename": "pve1", "version": 1}');
    expect(members && describeCluster(conf ?? "", members, undefined)).toMatchObject({
      name: "tailmox",
      quorate: false,
      presentVotes: 0,
      expectedVotes: 3,
    });
  });

  test("where /etc/pve is not mounted nobody knows", async () => {
    await expect(place("not-mounted")).rejects.toMatchObject({ code: "E_PVE_DOWN" });
  });

  test("a node whose corosync.conf is missing for a moment is not taken for a standalone host", async () => {
    const restarting = { ...recordedHost(`${release}/three-members`), list: async () => [".members"] };
    const { text } = restarting;
    const early = {
      ...restarting,
      text: async (path: string) => (path.endsWith(".conf") ? undefined : text(path)),
    };
    await expect(readMembership(early)).rejects.toMatchObject({ code: "E_PVE_DOWN" });
  });

  test("a node list with anything but names and addresses is refused", async () => {
    const host = recordedHost(`${release}/three-members`);
    const conf = (await host.text("/etc/pve/corosync.conf")) ?? "";
    const read = (other: string) =>
      readMembership({
        ...host,
        text: async (path) => (path.endsWith("corosync.conf") ? other : host.text(path)),
      });
    const lies = ["name: pve2 www.bank.example", "name: pve2\u001b[2J", "ring0_addr: -oProxyCommand=reboot"];
    for (const lie of lies) {
      const lying = conf.replace(new RegExp(`${lie.split(" ")[0]} .*2$`, "m"), lie);
      expect(lying).toContain(lie);
      await expect(read(lying)).rejects.toThrow("cluster configuration of pve1 is not valid");
    }
    // Read in the moment of its replacement: four hosts took that for a cluster whose members are elsewhere.
    await expect(read("")).rejects.toThrow("cluster configuration of pve1 is not valid");
    expect(parseCorosyncConf(conf.slice(0, 200))).toBeUndefined();
  });
});
