# Prints the input of thin_restore for two volumes of this many GiB, which share all but 1000 chunks.
use strict;
use warnings;

my $part = int($ARGV[0] * 16384 / 1000);
my $chunks = 1000 * $part;

sub mapping { print qq{<single_mapping origin_block="$_[0]" data_block="$_[1]" time="0"/>\n} }

printf qq{<superblock uuid="" time="1" transaction="1" version="2" data_block_size="128" nr_data_blocks="%d">\n},
    $chunks + 2000;
for my $name (0 .. 999) {
    print qq{<def name="$name">\n};
    mapping($_, $chunks - $_) for $name * $part + 1 .. ($name + 1) * $part - 1;
    print "</def>\n";
}
for my $id (1, 2) {
    print qq{<device dev_id="$id" mapped_blocks="$chunks" transaction="0" creation_time="0" snap_time="1">\n};
    for my $name (0 .. 999) {
        mapping($name * $part, $chunks + 2 * $name + $id - 1);
        print qq{<ref name="$name"/>\n};
    }
    print "</device>\n";
}
print "</superblock>\n";
