import { describeLab } from "../lab-only.ts";
import { testSpaceContract } from "../scenarios/space-contract.ts";

describeLab("the simulator counts space as real LVM does", () => testSpaceContract("thin"));
