# Prints how far a pool has counted its snapshots or its thin IDs, whichever is further.
use strict;
use warnings;

sub print_count {
    my ($pool) = @_;
    my ($group, $name) = split m{/}, $pool;
    my $report = output_of(qw(lvs --noheadings --separator | -o), 'pool_lv,thin_id', $group);
    print max(snapshot_time($pool), $report =~ /^ *\Q$name\E\|(\d+)/gm), "\n";
    return;
}

# This needs no reservation, but the kernel may be writing the superblock, whose checksum then fails.
sub snapshot_time {
    my ($pool) = @_;
    for (1 .. 10) {
        my $metadata = eval { open_metadata($pool, 0) } or next;
        return unpack('@44 V', $metadata->{superblock});
    }
    die $@;
}
