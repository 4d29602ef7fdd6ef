use strict;
use warnings;
# Prints the kernel's estimate of its clock's largest error, in microseconds (docs/dev/facts/hosts.md#the-clock).
open my $file, "<", "/proc/sys/kernel/arch" or exit 1;
chomp(my $arch = <$file>);
my $adjtimex = { x86_64 => 159, aarch64 => 171 }->{$arch} // exit 1;
# A struct timex without any mode only reads.
my $timex = "\0" x 256;
exit 1 if syscall($adjtimex, $timex) < 0;
print unpack("x24 q", $timex), "\n";
