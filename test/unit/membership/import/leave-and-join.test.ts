import { describe, expect, test } from "bun:test";
import { guestsOf, mergePve } from "../../../../src/membership/import/merge.ts";
import { ownPart } from "../../../../src/membership/leave/own-part.ts";
import { JOB_FILES, withoutNode } from "../../../../src/membership/remove/references.ts";
import type { Parting } from "../../../../src/membership/shared-steps.ts";
import type { PveFiles } from "../../../../src/pve/files/pve-files.ts";
import { withoutGone } from "../../../../src/pve/files/user-config.ts";
import { ownConfig } from "./samples.ts";

const NODE = "pve3";
const MEMBERS = ["pve1", "pve2"];

/** What stays with a host that leaves, as its database gets it, and what stays in the cluster. */
function leave(cluster: PveFiles): { readonly own: PveFiles; readonly rest: PveFiles } {
  const files = [...cluster].map(([path, text]) => ({ path, text }));
  const { drop, change } = ownPart(files, NODE, []);
  const own = files.flatMap(({ path, text }): [string, string][] =>
    drop.has(path) ? [] : [[path, change.get(path) ?? text]],
  );
  const gone = new Set(guestsOf(cluster, NODE).map(({ id }) => id));
  const parting: Parting = { node: NODE, gone, homes: new Map(), outOfHa: gone };
  const rest = files.flatMap(({ path, text }): [string, string][] => {
    if (path.startsWith(`nodes/${NODE}/`)) return [];
    const file = JOB_FILES.find((one) => one.path === `/etc/pve/${path}`);
    if (file) return [[path, withoutNode(text, file, parting)]];
    if (path !== "user.cfg") return [[path, text]];
    const isGone = {
      guest: (id: string) => gone.has(id),
      node: (name: string) => name === NODE,
      storage: (id: string) =>
        new RegExp(`: ${id}\\n(\t.*\\n)*\tnodes ${NODE}\\n`).test(cluster.get("storage.cfg") ?? ""),
    };
    return [[path, withoutGone(text, isGone)]];
  });
  return { own: new Map(own), rest: new Map(rest) };
}

function join(own: PveFiles, cluster: PveFiles, before?: PveFiles) {
  const merged = mergePve(own, cluster, { node: NODE, members: MEMBERS, before });
  const after = new Map(cluster);
  for (const { path, is } of merged.changes.flat()) if (is !== undefined) after.set(path, is);
  return { ...merged, after };
}

/** Each line or section once, whatever their order. */
function content(files: PveFiles): Record<string, string[]> {
  const parts = (path: string, text: string) =>
    text
      .split(/\.fw$|user\.cfg$|priv\//.test(path) ? "\n" : "\n\n")
      .map((part) => part.trim().split("\n").sort().join("\n"))
      .filter(Boolean)
      .sort();
  return Object.fromEntries([...files].sort().map(([path, text]) => [path, parts(path, text)]));
}

const SHARED_USERS = `user:carl@pam:1:0::::PAM::
user:robot@pve:1:0::::::
token:robot@pve!ci:0:1::
group:guests:carl@pam,robot@pve::
pool:both:Of two hosts:100,200:local:
pool:both/inner::101::
acl:0:/pool/both:@guests:PVEVMUser,Starter:
acl:1:/vms/100:carl@pam,robot@pve!ci:PVEVMUser:
acl:1:/nodes/pve3:carl@pam:PVEAuditor:
acl:1:/storage/local:carl@pam:PVEDatastoreUser:
`;

describe("a host that leaves its cluster and joins it again", () => {
  const cluster = new Map(Object.entries(ownConfig({ node: "pve1", first: 200 })));
  const joined = new Map(join(new Map(Object.entries(ownConfig({ node: NODE }))), cluster).after);
  // What people do then: pools, jobs and devices of several hosts, and a person who is known by his rights alone.
  const add = (path: string, text: string) => joined.set(path, (joined.get(path) ?? "") + text);
  add("user.cfg", SHARED_USERS);
  add("jobs.cfg", "\nvzdump: both\n\tschedule 04:00\n\tstorage local\n\tvmid 100,200,201\n\n");
  add("mapping/directory.cfg", "\nboth\n\tmap node=pve1,path=/srv\n\tmap node=pve3,path=/srv\n\n");

  test("ends each time with the same configuration", () => {
    let now: PveFiles = joined;
    for (let round = 1; round <= 3; round++) {
      const { own, rest } = leave(now);
      const again = join(own, rest, now);
      expect([round, again.renamed, again.left]).toEqual([round, [], []]);
      expect(content(again.after)).toEqual(content(joined));
      now = again.after;
    }
  });
});

test("a host that leaves loses the cluster's ID, and keeps the list of used VMIDs", () => {
  const used = ["virtual-guest/used-guest-ids", "100-105\n"] as const;
  expect([...leave(new Map([["cluster-id", "abc\n"], used])).own]).toEqual([[...used]]);
});
