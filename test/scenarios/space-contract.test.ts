import { describeLab } from "../lab-only.ts";
import { testSpaceContract } from "./space-contract.ts";

describeLab("the simulator counts space as real ZFS does", () => testSpaceContract("zfs"));
