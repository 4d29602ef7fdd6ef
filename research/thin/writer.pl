# Plays a guest. Arguments: the device, a seed, the number of operations, the MiB that they cover, and their kind.
use strict;
use warnings;
use Digest::SHA ();
use Fcntl;
use IO::Handle;

my ($path, $seed, $count, $mib, $kind) = @ARGV;
srand($seed);
sysopen(my $disk, $path, O_RDWR) or die "$path: $!\n";
for my $operation (1 .. $count) {
    my $at = int(rand($mib * 256));
    my $blocks = $kind eq 'mixed' ? 1 + int(rand()**3 * 200) : 1;
    my $choice = $kind eq 'mixed' ? rand() : 1;
    $blocks = $mib * 256 - $at if $at + $blocks > $mib * 256;
    if ($choice < 0.25) {
        # The page cache must not disagree with the disk about the edges that the discard skips.
        $disk->sync && ioctl($disk, 0x1277, my $range = pack('Q2', $at * 4096, $blocks * 4096)) or $!{EOPNOTSUPP} or die "$!\n";
        next;
    }
    my $block = $choice < 0.35 ? "\0" x 4096 : join('', map { Digest::SHA::sha512("$seed $operation $_") } 1 .. 64);
    sysseek($disk, $at * 4096, 0) && syswrite($disk, $block x $blocks) or die "$!\n";
}
$disk->sync or die "$!\n";
