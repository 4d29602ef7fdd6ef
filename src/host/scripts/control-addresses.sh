# shellcheck shell=sh
prefs=$(tailscale debug prefs) || exit 1
name=$(printf '%s\n' "$prefs" | sed -n 's|.*"ControlURL": *"[a-z]*://\([^:/"]*\).*|\1|p')
case $name in "" | *.tailscale.com) ;; *) exec getent ahosts -- "$name" ;; esac
