import { afterAll, expect, test } from "bun:test";
import { assertMayGo, destroyVm } from "../../lab/pve/guests/destroy.ts";
import { putJob, readJobs } from "../../lab/pve/replication/jobs.ts";
import { hostFixture } from "./fixture.ts";

const { node, remove } = await hostFixture({ clustered: true });
afterAll(remove);

test("a VM with replication jobs is destroyed only with purge, which removes its own jobs", async () => {
  for (const id of ["100-1", "1000-0"]) await putJob(node, id, { target: "pve3" });
  await expect(assertMayGo(node, { vmid: 100 })).rejects.toThrow(
    "There is a replication job '100-0' for guest '100' - Please remove that first.",
  );
  const ignore = () => undefined;
  await destroyVm(node, { vmid: 100, purge: 1 }, { print: ignore, warn: ignore });
  expect((await readJobs(node)).map(({ id }) => id)).toEqual(["1000-0"]);
});
