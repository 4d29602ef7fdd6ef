# blocks
