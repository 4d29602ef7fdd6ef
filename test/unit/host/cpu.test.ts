import { expect, test } from "bun:test";
import { messageOf } from "../../../src/errors.ts";
import { programFor } from "../../../src/host/program.ts";
import { fakeHost } from "../fake-host.ts";
import { CPUS, OLD_CPU } from "./cpus.ts";

const choose = (cpuinfo: string) =>
  programFor(fakeHost({}, { "uname -m": "x86_64\n", "grep -E": cpuinfo }).transport);

test.each(CPUS)("%s is checked before an executable is chosen for it", async (_, cpuinfo, lacks) => {
  const message = await choose(cpuinfo).then(() => "", messageOf);
  expect(/lacks (.*)/.exec(message)?.[1] ?? "").toBe(lacks);
});

test("only a VM is told to change its CPU type", async () => {
  await expect(choose(OLD_CPU)).rejects.toMatchObject({
    exitCode: 4,
    fix: expect.stringContaining("qm set VMID --cpu host"),
  });
  await expect(choose(OLD_CPU.replace(" hypervisor", ""))).rejects.toMatchObject({
    fix: expect.stringContaining("Nehalem"),
  });
});
