//go:build integration && !portable

package hosts

import (
	"strings"
	"testing"
)

// TestLostDirectory follows the procedure, and then uses the new directory for each command.
func TestLostDirectory(t *testing.T) {
	onSite(t, func(s *site) {
		const dest = "s3://acme/stage1" // contains the prefix of an age key
		founding := func(heading string) string {
			return strings.Replace(s.commands("production.md", heading), inS3, dest, 1)
		}
		s.install(1, 2, 3)
		bucket := s.serveBucket()
		s.run(founding("Set it up") + "\n" + change("--new-backup-key"))
		ledger := s.newApplication().startLedger()
		unreadable := s.backups(dest)
		s.run("cp prod/admin.token lost.token; rm -r prod")

		s.run(founding("If the directory is lost"))
		all := s.expectBackups(dest, unreadable, 1)
		s.run("tercet backup verify "+dest+" --identity prod/backup.key --id "+all[1], "verified 1 backup")
		for i := 2; i <= 3; i++ {
			s.run(startBackup(i), "skipped: backup "+all[1])
		}

		s.run(s.commands("production.md", "Connect the new directory"), "refuses prod/app.token", "refuses prod/valkey.password")
		s.fails("tercet topic list --context prod --token-file lost.token", "no valid token")
		s.run("cp application/{app.token,valkey.password} prod\ntercet cluster finish prod | grep '^  tercet token' | sh -e")
		s.run("tercet cluster finish prod", "The cluster is ready")
		saved := ledger.advance()
		ledger.stop()

		// The application gets both CAs, and then the hosts get certificates from the new one.
		ledger = s.newApplication().startLedger()
		s.run(s.commands("production.md", "Renew the certificates"))
		s.await("openssl s_client -connect q3.example.com:7300 </dev/null", s.run("jq -r .cert prod/n3.bundle"))
		s.powerOff(2)
		s.install(7)
		s.run(s.replaceOntoQ7(), "The cluster is ready")
		ledger.verify()
		ledger.expectStored(saved)

		s.run(change("--new-backup-key"))
		saved = ledger.advance()
		s.run(startBackup(3), "created backup")
		s.run(startBackup(7), "skipped: backup")
		all = s.expectBackups(dest, all, 1)
		s.run("head -n 1 prod/backup.key >newest.key\ntercet backup verify "+dest+" --identity newest.key --id "+all[2], "verified 1 backup")
		s.checkChecklist(7)

		// The new directory also restores the cluster, here from a bucket that only the hosts reach.
		s.powerOff(1, 3, 7)
		ledger.stop()
		bucket.refuseOperator()
		s.install(4, 5, 6)
		s.run(s.commands("production.md", restoreHeading), "this machine cannot read "+dest, "n1 has restored backup "+all[2], "The cluster is ready")
		s.checkRestored(ledger, saved)
		s.run("test ! -e prod/first-backup")
	})
}
