#!/usr/bin/perl
# Makes the file that volumes.pl writes behave like a thin volume. thin-host.ts puts this in front of the script, after
# the variable $DEVICE. The file "mapped" has a digit for each chunk, and "behind" what the volume shows without one.
use strict;
use warnings;
use File::Copy ();
use IO::Handle ();

our $DEVICE;

sub device_file {
    my ($name, $at, $length, $data) = @_;
    open(my $file, '+<:raw', "$DEVICE->{dir}/$name") or die "$name: $!\n";
    seek($file, $at, 0);
    defined $data ? print {$file} $data : read($file, $data, $length);
    close($file) or die "$name: $!\n";
    return $data;
}

sub device_step {
    kill('KILL', $$) if --$DEVICE->{steps} == 0;
    return;
}

sub is_device {
    my ($handle) = @_;
    return join(' ', (stat $handle)[0, 1]) eq join(' ', (stat "$DEVICE->{dir}/$DEVICE->{volume}")[0, 1]);
}

sub device_write {
    my ($at, $length) = @_;
    my ($chunk, $size) = ($DEVICE->{chunk}, -s "$DEVICE->{dir}/$DEVICE->{volume}");
    die "a write is not aligned, or lies beyond the end\n" if $at % 512 || $length % 512 || $at + $length > $size;
    device_step();
    for my $index (int($at / $chunk) .. int(($at + $length - 1) / $chunk)) {
        next if device_file('mapped', $index, 1);
        device_file('mapped', $index, 1, '1');
        my $rest = $size - $index * $chunk;
        device_file($DEVICE->{volume}, $index * $chunk, 0, '?' x ($rest < $chunk ? $rest : $chunk)) if $DEVICE->{is_dirty};
    }
    return;
}

sub device_discard {
    my ($at, $length) = @_;
    my $chunk = $DEVICE->{chunk};
    device_step();
    return if $DEVICE->{ignores_discards};
    for my $index (int(($at + $chunk - 1) / $chunk) .. int(($at + $length) / $chunk) - 1) {
        device_file('mapped', $index, 1, '0');
        device_file($DEVICE->{volume}, $index * $chunk, 0, device_file('behind', $index * $chunk, $chunk));
    }
    return 1;
}

sub device_flush {
    my ($handle) = @_;
    return 1 if !is_device($handle);
    device_step();
    File::Copy::copy("$DEVICE->{dir}/$DEVICE->{volume}", "$DEVICE->{dir}/flushed") or die "$!\n";
    return File::Copy::copy("$DEVICE->{dir}/mapped", "$DEVICE->{dir}/flushed-mapped");
}

BEGIN {
    *CORE::GLOBAL::syswrite = sub {
        my ($handle, $data, $length, $offset) = @_;
        device_write(sysseek($handle, 0, 1), $length) if is_device($handle);
        return CORE::syswrite($handle, $data, $length // length $data, $offset // 0);
    };
    *CORE::GLOBAL::ioctl = sub {
        my ($handle, $request, $range) = @_;
        return is_device($handle) && $request == 0x1277 && device_discard(unpack('Q2', $range));
    };
    # Checkpoints are due every few records.
    my $seconds = 0;
    *CORE::GLOBAL::time = sub () { return $seconds += 2 };
    delete $IO::Handle::{sync};
    *{ Symbol::qualify_to_ref('sync', 'IO::Handle') } = \&device_flush;
}
