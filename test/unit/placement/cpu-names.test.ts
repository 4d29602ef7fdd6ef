import { expect, test } from "bun:test";
import { assess, outcome } from "./assessed.ts";

const ICELAKE =
  "pni ssse3 sse4_1 sse4_2 popcnt aes avx avx2 bmi1 bmi2 f16c fma abm movbe xsave pcid invpcid erms adx rdseed smap " +
  "avx512f avx512bw avx512cd avx512dq avx512vl clwb pku avx512_vnni avx512vbmi gfni vaes nx lm pclmulqdq";
const MODELS =
  "kvm64 Icelake-Server Icelake-Server-noTSX Icelake-Server-v6 Icelake-Server-v7 Cascadelake-Server-v2";

function outcomeOf(type: string, flags = ICELAKE, custom = ""): string {
  const cluster = { cpuModels: `cpu-model: own\n\t${custom}\n` };
  return outcome(assess(`cpu: ${type}`, { hardware: `flags ${flags}\nmodels ${MODELS}`, cluster }));
}

test("a retired CPU type is judged as the model that Proxmox starts in its place", () => {
  expect(outcomeOf("Icelake-Client", `${ICELAKE} hle rtm`)).toBe("starts");
  expect(outcomeOf("Icelake-Client-noTSX")).toBe("starts");
  expect(outcomeOf("custom-own", ICELAKE, "reported-model Icelake-Client-noTSX")).toBe("starts");
});

test.each(["Icelake-Client", "Icelake-Server-v7", "Cascadelake-Server-v2"])(
  "%s needs TSX, and the VM starts with the advised type",
  (type) => {
    const [obstacle] = assess(`cpu: ${type}`, { hardware: `flags ${ICELAKE}\nmodels ${MODELS}` }).obstacles;
    expect(obstacle?.why).toBe(`the CPU of b lacks hle, rtm, which its CPU type ${type} needs`);
    expect(outcomeOf(obstacle?.fix.split("--cpu ")[1] ?? type)).toBe("starts");
  },
);

test.each([
  ["+xd;+i64;+pclmuldq;+sse4-2;+avx512vnni;+kvmclock", /^starts$/],
  ["+mds-no;+vmx-ept", /^starts; unknown: only a start shows/],
  ["+mds-no;+sha-ni", /^blocked: the CPU of b lacks sha_ni,/],
])("the flags %s of a custom model are compared by Linux's names", (flags, expected) => {
  expect(outcomeOf("custom-own", ICELAKE, `flags ${flags}`)).toMatch(expected);
});

test("a feature that is removed under QEMU's name is not needed", () => {
  const custom = "reported-model Icelake-Server-v6\n\tflags -avx512vnni";
  expect(outcomeOf("custom-own", ICELAKE.replace(" avx512_vnni", ""), custom)).toBe("starts");
});
