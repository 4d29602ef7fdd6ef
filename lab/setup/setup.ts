import { ensureExecutable } from "../../scripts/build.ts";
import { ensureImage } from "../images/image.ts";
import { baseRecipe, lvmRecipe, recipeDigest } from "../images/recipe.ts";
import type { Progress } from "../progress.ts";
import { ensureMock } from "../pve/build.ts";
import type { Scenario } from "../scenario.ts";
import { ensureDebianRepository } from "../tailnet/debian-repository.ts";
import { ensurePrograms } from "../tailnet/programs.ts";
import { ensureVendorRepository } from "../tailnet/vendor-repository.ts";
import { ensureZfs } from "../zfs/install.ts";
import { ensureDebianPackages, FOR_LABS, missingPackages } from "./debian-packages.ts";

/** What plays the control server, and what belongs to it. */
const SERVERS = { headscale: ["headscale"], hosted: ["testcontrol", "pebble"], none: [] } as const;

/**
 * Everything a lab needs that is made once and kept in .cache/: Debian packages of this machine, programs,
 * package repository, images, tailmox itself. Quick when nothing is missing.
 */
export async function ensureSetup(
  { step, note }: Progress,
  hosts: readonly Pick<Scenario["hosts"][number], "release" | "rootfs" | "plain" | "zfs" | "lvm">[],
  {
    tailnets = ["headscale", "hosted"],
    packages = FOR_LABS,
  }: { readonly tailnets?: readonly Scenario["tailnet"][]; readonly packages?: typeof FOR_LABS } = {},
): Promise<void> {
  if ((await missingPackages(packages)).length > 0) {
    await step("installing Debian packages on this machine", "usually 30 s", (note) =>
      ensureDebianPackages(packages, note),
    );
  }
  const recipes = hosts
    .filter(({ rootfs }) => !rootfs)
    .map(({ release, lvm }) => (lvm ? lvmRecipe : baseRecipe)(release));
  const distinct = [...new Map(recipes.map((recipe) => [recipeDigest(recipe), recipe])).values()];
  const needsZfs = hosts.some(({ zfs, lvm }) => zfs || lvm);
  await step(
    "building images and programs",
    `3 to 5 min${needsZfs ? " plus the ZFS kernel" : ""} the first time, then 1 s`,
    async () => {
      await Promise.all([
        ensureExecutable(),
        ensurePrograms(["tailscale", "tailscaled", ...tailnets.flatMap((kind) => SERVERS[kind])], note).then(
          () => ensureVendorRepository(note),
        ),
        // Only these need more of Debian than their image has.
        ...(hosts.some(({ plain }) => plain) ? [ensureDebianRepository(note)] : []),
        ...(needsZfs ? [ensureZfs(note)] : []),
        ...distinct.map(async (recipe) => {
          // Debian's part does not need the mock, and downloads while the compilers keep the cores busy.
          await Promise.all([ensureImage(recipe.release, note, { recipe, layer: [] }), ensureMock(note)]);
          await ensureImage(recipe.release, note, { recipe });
        }),
      ]);
    },
  );
}
