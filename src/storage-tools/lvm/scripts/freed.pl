# Counts the chunks that only a set of volumes holds, for many sets in one pass over a pool's metadata.
# Volumes share a chunk only at the same offset (docs/dev/facts/lvm-thin.md#the-metadata). So the pass moves a window over
# the offsets of all volumes at once, and remembers only that window. A node that volumes share is read once.
use strict;
use warnings;

my $WINDOW = 2048;

# Each line of the input has the UUIDs of a set. Prints a number of bytes for each.
sub print_freed {
    my ($pool) = @_;
    my @sets = map { [split ' '] } <STDIN>;
    with_reservation($pool, sub {
        my $metadata = open_metadata($pool, $_[0]);
        # A volume that the caller has seen and that still exists had this ID when the metadata was reserved.
        my ($group, $name) = split m{/}, $pool;
        my $report = output_of(qw(lvs --noheadings --separator | -o), 'lv_uuid,pool_lv,thin_id', $group);
        my %ids = $report =~ /^ *([^|\n]+)\|\Q$name\E\|(\d+)$/gm;
        print $_ * $metadata->{chunk}, "\n" for freed_chunks($metadata, map { [map { $ids{$_} // () } @$_] } @sets);
    });
}

# The holders of a node or a chunk are a string with one bit for each volume.
sub freed_chunks {
    my ($metadata, @sets) = @_;
    my %roots = entries_of($metadata, $metadata->{root});
    my @ids = keys %roots;
    my %bits = map { $ids[$_] => pack('b' . @ids, '0' x $_ . '1') } 0 .. $#ids;
    my @masks = map {
        my $mask = pack('b' . @ids, '');
        $mask |= $bits{$_} // die "no volume has ID $_\n" for @$_;
        $mask;
    } @sets;
    my (%covering, %chunks);
    my $sets_with = sub {
        my ($holders) = @_;
        return @{ $covering{$holders} //= [grep { ($masks[$_] & $holders) eq $holders } 0 .. $#masks] };
    };
    my @trees = map { +{ extent_of($metadata, $roots{$_}), holders => $bits{$_} } } @ids;
    my $last = max(-1, map { $_->{last} } grep { $sets_with->($_->{holders}) } @trees);
    for (my $from = 0; $from <= $last; $from += $WINDOW) {
        @$metadata{qw(recent current)} = ($metadata->{current}, {});
        @trees = grep { $_->{last} >= $from } @trees;
        my $leaves = leaves_in($metadata, $from, @trees);
        my (%holders, @others);
        while (my ($leaf, $holders) = each %$leaves) {
            if ($sets_with->($holders)) { $holders{ $_ >> 24 } |= $holders for values_in($metadata, $leaf, $from, 0) }
            else { push @others, $leaf }
        }
        # No set frees what these leaves have, so they are read only while something is in question.
        for my $leaf (@others) {
            last if !%holders;
            delete @holders{ map { $_ >> 24 } values_in($metadata, $leaf, $from, 0) };
        }
        $chunks{$_}++ for values %holders;
    }
    my @freed = (0) x @sets;
    for my $holders (keys %chunks) { $freed[$_] += $chunks{$holders} for $sets_with->($holders) }
    return @freed;
}

sub entries_of {
    my ($metadata, $block) = @_;
    my ($is_inner, $keys, $values) = read_node($metadata, $block);
    return map { $is_inner ? entries_of($metadata, $values->[$_]) : ($keys->[$_], $values->[$_]) } 0 .. $#$keys;
}

# All leaves of a tree have the same depth. The last one may be empty, and its parent's key then limits the others.
sub extent_of {
    my ($metadata, $root) = @_;
    my ($block, $last) = ($root, -1);
    for my $height (0 .. 16) {
        my ($is_inner, $keys, $values) = read_node($metadata, $block);
        ($block, $last) = ($values->[-1], $keys->[-1] // $last);
        return (root => $root, height => $height, last => $last) if !$is_inner;
    }
    die "a tree in $metadata->{path} has no leaves\n";
}

# Returns the holders of each leaf that may have keys in the window.
sub leaves_in {
    my ($metadata, $from, @trees) = @_;
    my @levels = ({});
    $levels[ $_->{height} ]{ $_->{root} } |= $_->{holders} for @trees;
    for my $height (reverse 1 .. $#levels) {
        while (my ($block, $holders) = each %{ $levels[$height] }) {
            $levels[ $height - 1 ]{$_} |= $holders for values_in($metadata, $block, $from, 1);
        }
    }
    return $levels[0];
}

# Returns the children or the mappings of a node that concern the window. The next window often needs the node again.
sub values_in {
    my ($metadata, $block, $from, $is_inner) = @_;
    # The checksum would take most of the time, and a damaged leaf can only give a wrong size.
    local $metadata->{skips_checksums} = !$is_inner;
    my ($has_children, $keys, $values) =
        @{ $metadata->{current}{$block} //= $metadata->{recent}{$block} // [read_node($metadata, $block)] };
    die "block $block of $metadata->{path} is at a wrong depth\n" if $has_children xor $is_inner;
    my $first = $is_inner ? max(0, keys_below($keys, $from + 1) - 1) : keys_below($keys, $from);
    return @$values[ $first .. keys_below($keys, $from + $WINDOW) - 1 ];
}

sub keys_below {
    my ($keys, $limit) = @_;
    my ($low, $high) = (0, scalar @$keys);
    return $high if !$high || $keys->[-1] < $limit;
    while ($low < $high && $keys->[$low] < $limit) {
        my $middle = ($low + $high) >> 1;
        $keys->[$middle] < $limit ? ($low = $middle + 1) : ($high = $middle);
    }
    return $low;
}
