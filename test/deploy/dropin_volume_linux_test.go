//go:build !portable

package deploy

import (
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// testDropInUsers starts the image with the users, capabilities and mounts of hardened Compose files.
func testDropInUsers(t *testing.T) {
	owned, secret := inSandbox("owned"), inSandbox("users.acl")
	command(t, "install -d -o 1000", owned)
	writeFile(t, secret, "user default on nopass ~* +@all\n")
	command(t, "chmod 640", secret)
	command(t, "chgrp 2000", secret)
	acl := " -e TERCET_VALKEY_ACL=/acl -v " + secret + ":/acl"
	const switches = "--cap-drop ALL --cap-add SETUID --cap-add SETGID "
	for _, c := range []struct{ name, options, user string }{
		{"bind", "-v " + inSandbox("new") + ":/data", "999"},
		{"chown", switches + "--cap-add CHOWN -v " + inSandbox("chown") + ":/data", "999"},
		{"named", switches + "--security-opt no-new-privileges -v named:/data", "999"},
		{"other", "-u 1000:1000 -v " + owned + ":/data", "1000"},
		{"taken", "-v " + owned + ":/data", "999"},
		{"redis", "-u redis", "999"},
		{"redis-group", "-u redis:redis -v named:/data", "999"},
		{"any", "-u 1234", "1234"},
		{"group", "--group-add 2000" + acl, "999"},
		{"secret", acl, "0"},
		{"powerless", "--cap-drop ALL", "0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := startDropIn(t, c.name, c.options+" "+dropIn)
			wantText(t, command(t, in+"cat /proc/1/status"), "Uid:"+strings.Repeat("\t"+c.user, 4))
			command(t, in+"tercet send orders x")
			if log := logOf(t, c.name); strings.Contains(log, "runs as root") != (c.user == "0") {
				t.Error(log)
			}
			command(t, docker+"restart", c.name)
			wantText(t, command(t, in+"tercet receive orders"), "x")
		})
	}
	wantRefusal(t, "--cap-drop ALL -v named:/data "+dropIn, "user: 999:999")
}

func testDropInWarnsOfLoss(t *testing.T) {
	wantRefusal(t, "-v elsewhere:/redis "+dropIn, "the volume at /redis is not used")
	wantRefusal(t, "-v beside:/data "+dropIn+" --dir /etc", "the volume at /data is not used")
	startDropIn(t, "elsewhere", "-e TERCET_DATA=/data/tercet -v elsewhere:/redis "+dropIn)
	wantText(t, logOf(t, "elsewhere"), "the volume at /redis is not used")
}

func testDropInAfterValkey(t *testing.T) {
	const volume = "-v shared:/data "
	in := startDropIn(t, "before", volume+dropIn)
	command(t, in+"valkey-cli LPUSH jobs old")
	command(t, docker+"stop -t 60 before")
	in = startDropIn(t, "valkey", volume+valkeyBase(t)+" valkey-server --dir /data")
	command(t, in+"valkey-cli LPUSH jobs new")
	command(t, docker+"stop -t 60 valkey")
	for range 2 { // a refusal must not make Tercet's data look newer
		wantRefusal(t, volume+dropIn, "outdated data", "--renew-anon-volumes")
	}
	command(t, docker+"run --rm "+volume+dropIn+" rm dump.rdb")
	wantText(t, command(t, startDropIn(t, "after", volume+dropIn)+"valkey-cli LRANGE jobs 0 -1"), "old")
}

// testDropInUpgrade starts on what 0.7.0 has stored in an anonymous volume, beside an unused mount. Only in
// that release's volumes do the files' times decide whether Valkey has run since.
func testDropInUpgrade(t *testing.T) {
	const start = " " + dropIn + " --requirepass secret"
	in := startDropIn(t, "released", "-u 999:999 -v "+inSandbox("0.7.0")+":/usr/local/bin/tercet"+start)
	command(t, in+"valkey-cli -a secret SET key kept")
	command(t, in+"touch /data/dump.rdb")
	command(t, in+"valkey-cli -a secret SET later write")
	command(t, docker+"stop -t 60 released")

	in = startDropIn(t, "upgraded", "--volumes-from released -v unused:/bitnami/redis/data -v "+harness.Binary(t)+":/usr/local/bin/tercet"+start)
	wantText(t, command(t, in+"valkey-cli -a secret GET key"), "kept")
	wantText(t, logOf(t, "upgraded"), "lost with this container", "--dir /bitnami/redis/data", "older than Tercet's data")
}
