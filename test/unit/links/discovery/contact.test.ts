import { describe, expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { type Host, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { askPeers } from "../../../../src/links/discovery/ask.ts";
import type { BeaconAnswer } from "../../../../src/links/discovery/beacon-client.ts";
import {
  type Asking,
  type Contact,
  contactPeer,
  contactVisible,
  openFellowMembers,
  unanswered,
} from "../../../../src/links/discovery/contact.ts";
import { parsePasswords } from "../../../../src/links/discovery/passwords.ts";
import type { ClusterStatus, Membership } from "../../../../src/pve/types.ts";
import { fakeHost } from "../../fake-host.ts";
import { silentProgress } from "../../membership/up/options.ts";

const HOST_KEY = { type: "ssh-ed25519", key: "AAAA" };
const NOBODY: BeaconAnswer = { echoes: new Map() };
const told = (place: Membership): BeaconAnswer => ({
  ...NOBODY,
  facts: { node: "pve2", tailmox: "0.1.0", pve: "9.1.2", place },
});

function clusterOf(...names: string[]): ClusterStatus {
  const members = names.map((name, index) => {
    const link0 = `100.64.0.${name.slice(3)}`;
    return { name, id: index + 1, link0, votes: 1, published: link0, online: true };
  });
  const votes = names.length;
  return {
    name: "tailmox",
    quorate: true,
    expectedVotes: votes,
    presentVotes: votes,
    qdevice: false,
    members,
  };
}

/** A member as its own files show it; notes what runs there. */
function shellOn(name: string, cluster: ClusterStatus, ran: string[] = []): Host {
  const nodes = cluster.members.map(
    (member) =>
      `  node {\n    name: ${member.name}\n    nodeid: ${member.id}\n    quorum_votes: 1\n    ring0_addr: ${member.link0}\n  }\n`,
  );
  const conf = `nodelist {\n${nodes.join("")}}\n\ntotem {\n  cluster_name: ${cluster.name}\n  config_version: 1\n}\n`;
  const list = Object.fromEntries(
    cluster.members.map(({ name, id, link0 }) => [name, { id, online: 1, ip: link0 }]),
  );
  const status = { name: cluster.name, version: 1, nodes: cluster.members.length, quorate: 1 };
  const { transport } = fakeHost(
    {
      "/etc/pve/corosync.conf": conf,
      "/etc/pve/.members": JSON.stringify({ nodename: name, version: 1, cluster: status, nodelist: list }),
    },
    { "corosync-quorumtool -siH": "Quorate:          Yes\n" },
  );
  const run: typeof transport.run = (argv, options) => {
    ran.push(argv.join(" "));
    return transport.run(argv, options);
  };
  return openHost({ ...transport, name, run }, closedGate, noJournal);
}

/** Peers that tell this, and whose sshd lets in by `keys` or with the password "right". */
function asking(
  peers: Readonly<Record<string, { tells?: BeaconAnswer; cluster?: ClusterStatus; key?: boolean }>>,
  passwords = "",
  join?: string,
) {
  const logins: string[] = [];
  const { transport } = fakeHost({}, { "tailscale ping": "pong from x via 192.0.2.1:1 in 9ms\n" });
  const how: Asking = {
    host: openHost(transport, closedGate, noJournal),
    passwords: parsePasswords(passwords, join),
    join,
    askFacts: async (address) => Object.values(peers)[Number(address.split(".")[3]) - 1]?.tells ?? NOBODY,
    logIn: async (_, { name }, { password } = {}) => {
      logins.push(`${name} ${password ?? "by key"}`);
      const { cluster, key } = peers[name] ?? {};
      if (cluster && (key || password === "right")) {
        return { kind: "open", shell: shellOn(name, cluster), hostKey: HOST_KEY };
      }
      const refused = password === undefined ? {} : ({ password: "refused" } as const);
      return { kind: "none", why: "ssh: Permission denied", lasting: true, hostKey: HOST_KEY, ...refused };
    },
  };
  const visible = Object.keys(peers).map((name) => ({
    ...{ id: name, name, dnsName: `${name}.ts.test`, address: `100.64.0.${name.slice(3)}` },
    ...{ tags: ["tag:tailmox"], online: true, keyExpiry: undefined, routes: [] },
    path: { kind: "unknown" } as const,
  }));
  return { how, logins, visible };
}

const pve2 = { name: "pve2", address: "100.64.0.2" };

describe("a peer", () => {
  test("that answers that it is in no cluster is not logged in to", async () => {
    const { how, logins } = asking({ pve1: {}, pve2: { tells: told({ kind: "standalone", guests: 0 }) } });
    const contact = await contactPeer(how, pve2);
    expect(contact).toMatchObject({ verdict: { kind: "standalone" }, answered: true, named: false });
    expect(logins).toEqual([]);
  });

  test("on which tailmox started during the login attempt is queried again", async () => {
    const { how } = asking({ pve1: {}, pve2: {} });
    const answers = [
      { echoes: new Map([[5406, "refused" as const]]) },
      told({ kind: "standalone", guests: 0 }),
    ];
    const askFacts = async () => answers.shift() ?? NOBODY;
    const contact = await contactPeer({ ...how, askFacts }, pve2);
    expect(contact).toMatchObject({ verdict: { kind: "standalone" }, answered: true });
  });

  test("never gets the password of another host", async () => {
    const peers = { pve1: { cluster: clusterOf("pve1") }, pve2: { cluster: clusterOf("pve2") } };
    const { how, logins, visible } = asking(peers, "pve1=right\n");
    await Promise.all(visible.map((peer) => contactVisible(how, peer)));
    expect(logins.sort()).toEqual(["pve1 right", "pve2 by key"]);
  });

  test("that refused its password does not get it again", async () => {
    const { how, logins } = asking({ pve1: {}, pve2: { cluster: clusterOf("pve2") } }, "pve2=wrong\n");
    const first = await contactPeer(how, pve2);
    expect(first).toMatchObject({
      verdict: { kind: "unknown", lasting: true },
      password: "refused",
      named: true,
    });
    expect(await contactPeer(how, pve2, first)).toMatchObject({ password: "refused" });
    expect(logins).toEqual(["pve2 wrong", "pve2 by key"]);
  });

  test("that is offline is never queried", async () => {
    const { how, logins, visible } = asking({ pve1: {}, pve2: {} });
    const { transport } = fakeHost({}, { "tailscale ping": "" });
    const host = openHost(transport, closedGate, noJournal);
    const [, peer] = visible;
    const contact = peer && (await contactVisible({ ...how, host }, { ...peer, online: false }));
    expect(contact?.verdict).toMatchObject({ kind: "unknown", lasting: true });
    expect(logins).toEqual([]);
  });
});

describe("one login", () => {
  const pair = clusterOf("pve1", "pve2");
  const member = { verdict: { kind: "member", cluster: pair }, answered: true } as const;

  test("gives access to the whole cluster through a node that others or the user confirm", async () => {
    const ran: string[] = [];
    const first: Contact = { ...unanswered(), ...member, named: true, shell: shellOn("pve1", pair, ran) };
    const known = [
      { name: "pve1", address: "100.64.0.1", contact: first },
      { ...pve2, contact: unanswered("x") },
    ];
    const [, second] = await openFellowMembers(known);
    expect(second?.contact).toMatchObject({ verdict: member.verdict, answered: false });
    await second?.contact.shell?.run(["uname", "-n"]);
    expect(ran.at(-1)).toContain("HostKeyAlias=pve2");
    expect(ran.at(-1)).toEndWith("root@100.64.0.2 -- echo start-of-output; LC_ALL=C uname -n");
  });

  test("to a host that only claims to be a node gives no further access", async () => {
    const claim: Contact = { ...unanswered(), ...member, shell: shellOn("pve1", pair) };
    const known = [
      { name: "pve1", address: "100.64.0.1", contact: claim },
      { ...pve2, contact: unanswered("x") },
    ];
    const [, second] = await openFellowMembers(known);
    expect(second?.contact).toMatchObject({ verdict: { kind: "unknown" } });
    expect(second?.contact.shell).toBeUndefined();
  });

  test("typed at the terminal is asked for once, and again where it was wrong", async () => {
    const peers = { pve1: { cluster: pair }, pve2: { cluster: pair } };
    const { how, visible } = asking(peers);
    const answers = ["wrong", "right"];
    const questions: string[] = [];
    const ask = {
      goOn: async () => false,
      typedYes: async () => false,
      choose: async () => undefined,
      password: async (question: string) => {
        questions.push(question);
        return answers.shift();
      },
    };
    const asked = await askPeers(how, visible, [], { version: "0.1.0" }, { progress: silentProgress, ask });
    expect(questions).toHaveLength(2);
    expect(questions[1]).toContain("pve1 (100.64.0.1)");
    expect(asked.map(({ contact }) => contact.shell !== undefined)).toEqual([true, true]);
    expect(how.passwords.of({ name: "pve1", address: "100.64.0.1" })).toBe("right");
  });

  test("that fails is an error at once without a terminal", async () => {
    const { how, visible } = asking({ pve1: { cluster: pair } }, "pve1=wrong\n");
    const asked = askPeers(
      how,
      visible,
      [],
      { version: "0.1.0" },
      { progress: silentProgress, ask: undefined },
    );
    expect(await asked.catch((error: unknown) => error)).toMatchObject({ code: "E_PASSWORD" });
  });

  test("for a name that two hosts have goes to none of them", async () => {
    const { how, logins, visible } = asking(
      { pve1: { cluster: pair }, pve2: { cluster: pair } },
      "pve=right\n",
    );
    const twins = visible.map((peer) => ({ ...peer, name: "pve", dnsName: "pve.ts.test" }));
    const ui = { progress: silentProgress, ask: undefined };
    const asked = askPeers(how, twins, [], { version: "0.1.0" }, ui);
    expect(await asked.catch((error: unknown) => error)).toMatchObject({
      code: "E_PEER_NOT_FOUND",
      message: "two hosts are named pve: 100.64.0.1 and 100.64.0.2",
    });
    expect(logins).toEqual([]);
  });

  test("for an unknown host is reported if a login failed", async () => {
    const notesOf = async (key: boolean) => {
      const { how, visible } = asking({ pve1: { cluster: pair, key } }, "pve9=right\n");
      const notes: string[] = [];
      const progress = { ...silentProgress, note: (...lines: string[]) => void notes.push(...lines) };
      await askPeers(how, visible, [], { version: "0.1.0" }, { progress, ask: undefined });
      return notes.join("\n");
    };
    expect(await notesOf(false)).toMatch(/^!! Line 1 of the password file is not used(?!.*pve9)/s);
    // One file for all hosts names also those that are still to come.
    expect(await notesOf(true)).not.toContain("password file");
  });
});
