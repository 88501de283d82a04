//go:build integration && !portable

package hosts

import (
	"fmt"
	"strings"
	"testing"
)

// TestReleasedSetupKeepsWorking sets up a cluster with 0.9.0, and upgrades the package on all machines. The operator's
// directory, its bundles and the hosts' files then serve for a backup, a renewal and a replacement.
func TestReleasedSetupKeepsWorking(t *testing.T) {
	onSiteOfRelease(t, "0.9.0", func(s *site) {
		s.installPackage("released.deb", 1, 2, 3, 4)
		s.run(`cp "$RELEASED" bin/tercet
			tercet version
			tercet cluster init prod q1.example.com q2.example.com q3.example.com --valkey --backup /var/lib/nfs
			for i in 1 2 3 4; do ssh q$i install -d -o tercet /var/lib/nfs; done
			for i in 1 2 3; do ssh q$i.example.com sudo tercet setup <prod/n$i.bundle; done
			cp -r prod founding
			tercet cluster finish prod
			tercet send orders kept --context prod
			tercet cluster renew prod
			cp -r prod renewals
			ssh q1 'echo push-allow: 10.9.0.0/24 >>/etc/tercet.yaml'`, "0.9.0")

		s.run(`cp "$BINARY" bin/next; mv bin/next bin/tercet`)
		s.install(4)
		for _, i := range []int{1, 2, 3} {
			s.upgrade(i)
		}
		s.run(startBackup(2), "created backup")
		s.run("scp -r q2:/var/lib/nfs copy; tercet backup verify copy --identity prod/backup.key", "verified 1 backup")

		// The release's bundles: setup recognises its files, and the user's change.
		s.run("ssh q1.example.com sudo tercet setup <founding/n1.bundle", "keeping your version of /etc/tercet.yaml")
		if out := s.run("ssh q3.example.com sudo tercet setup <founding/n3.bundle"); strings.Contains(out, "your version") {
			s.Error("setup takes a file of the release for an edited one")
		}
		s.run("ssh q3.example.com sudo tercet setup <renewals/n3.bundle", "has its new certificate")
		s.fails("ssh q3.example.com sudo tercet setup <founding/n3.bundle", "older than")

		s.run(s.commands("production.md", "Renew the certificates"))
		s.await("openssl s_client -connect q3.example.com:7300 </dev/null", s.run("ssh q3 cat /etc/tercet/tls.crt"))
		s.fails("ssh q3.example.com sudo tercet setup <renewals/n3.bundle", "older than")

		s.powerOff(2)
		s.run(s.commands("production.md", "Replace a dead node"))
		s.run(`tercet receive orders --group g --server https://q4.example.com:7300 --ca prod/ca.pem --token-file prod/app.token`, "kept")
		s.run(`REDISCLI_AUTH=$(cat prod/valkey.password) valkey-cli -h q4.example.com --tls --cacert prod/ca.pem XLEN orders`, "1")
	})
}

// upgrade installs the package under test beside a running node, which neither dpkg nor needrestart may restart. As a
// negative control, needrestart then restarts the node without the package's override.
func (s *site) upgrade(i int) {
	ssh := fmt.Sprint("ssh q", i)
	process := s.run(ssh + mainPID)
	s.install(i)
	s.run(ssh+" needrestart -l -r a", "being deferred:\n systemctl restart tercet.service")
	if s.run(ssh+mainPID) != process {
		s.Fatal("the upgrade has restarted the node")
	}
	s.run(ssh + " 'rm /etc/needrestart/conf.d/tercet.conf; needrestart -l -r a'")
	if s.run(ssh+mainPID) == process {
		s.Fatal("needrestart does not restart the node without the override")
	}
	s.run("tercet cluster finish prod")
}
