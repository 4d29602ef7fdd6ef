import { afterAll, beforeAll, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import type { DefaultHosts } from "./default-hosts.ts";
import { prepareHosts, STEPS } from "./nightly-backups.ts";

describeLab("a container in a directory and a VM on LVM-thin are protected by a host with only ZFS", () => {
  let hosts: DefaultHosts;

  beforeAll(async () => {
    hosts = await prepareHosts();
  });
  afterAll(() => hosts?.lab.close());

  for (const [title, step] of STEPS) test(title, () => step(hosts));
});
