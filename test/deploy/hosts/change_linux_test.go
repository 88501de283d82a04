//go:build integration && !portable

package hosts

import (
	"fmt"
	"strings"
	"testing"
)

const inS3, withHostsKey = "s3://acme/tercet", " --backup-credentials hosts.key"

// TestChangesReachAReplacementAndARestore changes each setting, replaces a host, and then loses all hosts.
func TestChangesReachAReplacementAndARestore(t *testing.T) {
	onSite(t, func(s *site) {
		s.install(1, 2, 3)
		bucket := s.serveBucket()
		s.allowPushes(1, 2, 3)
		s.run(withInitOptions(s.commands("production.md", "Set it up"), "--backup-keep 2"))
		ledger := s.newApplication().startLedger()

		const processes = "for i in 1 2 3; do ssh q$i" + mainPID + "; done"
		before := s.run(processes)
		s.changeNamesAndRetention()
		s.changeCredentials(bucket)
		s.changeKey()
		if s.run(processes) != before {
			s.Error("a change has restarted a node")
		}
		s.replaceWithStaleRetention()
		ledger.verify()
		s.restoreFromS3(bucket, ledger)
	})
}

// withInitOptions adds options to the first line of the manual's commands.
func withInitOptions(commands, options string) string {
	return strings.Replace(commands, "\n", " "+options+"\n", 1)
}

// change runs `tercet cluster change` and the commands that it prints.
func change(options string) string {
	return "tercet cluster change prod " + options + " >change.txt\ngrep '^  ssh' change.txt | sh -e"
}

// expectBalancerName waits until the hosts serve certificates with the name of the manual's example.
func (s *site) expectBalancerName(hosts ...int) {
	s.Helper()
	for _, i := range hosts {
		for _, port := range []int{7300, 6379} {
			s.await(fmt.Sprintf("openssl s_client -connect q%d.example.com:%d -CAfile prod/ca.pem -verify_hostname queue.example.com "+
				"-verify_return_error </dev/null && echo accepted", i, port), "accepted")
		}
	}
}

func (s *site) changeNamesAndRetention() {
	first := s.expectBackups(inS3, nil, 1)
	s.run(s.commands("production.md", "Change a setting"), "now keeps 30")
	s.expectBalancerName(1, 2, 3)
	for i := 1; i <= 3; i++ {
		s.backUpNextDay(i)
	}
	s.expectBackups(inS3, first, 3)
}

func (s *site) changeCredentials(b *bucket) {
	s.run("sed 's/secret-of/mistyped/' hosts.key >mistyped.key")
	s.fails(change("--backup-credentials mistyped.key"), "the timer's user cannot use "+inS3)
	s.fails(startBackup(1), "AccessDenied")

	s.writeAccessKey("second")
	s.run(change("--backup-credentials second.key"), "now uses the new access key")
	b.revoke("hosts")
	for i := 1; i <= 3; i++ {
		s.run(startBackup(i), "skipped: backup")
	}
}

func (s *site) changeKey() {
	s.run("cp prod/backup.key first.key\n"+change("--new-backup-key"), "now encrypts to")
	s.run(startBackup(3), "created backup")
	s.run(startBackup(1), "skipped: backup")
	s.fails("tercet backup verify "+inS3+" --identity first.key", "is encrypted to")
	s.run("tercet backup verify "+inS3+" --identity prod/backup.key", "verified 5 backups")
}

// replaceOntoQ7 returns the manual's replacement with another host, because its restore needs q4.
func (s *site) replaceOntoQ7() string {
	return strings.ReplaceAll(s.commands("production.md", "Replace a dead node"), "q4.", "q7.")
}

// replaceWithStaleRetention moves n2 to q7, while the hosts keep more backups than the directory says.
func (s *site) replaceWithStaleRetention() {
	s.run(change("--backup-keep 2") + "\nfor i in 1 2 3; do ssh q$i sed -i '/KEEP/s/2/30/' /etc/tercet/backup.env; done")
	before := s.backups(inS3)
	s.powerOff(2)
	s.install(7)
	s.allowPushes(7)
	s.run(s.replaceOntoQ7(), "the destination has 5 backups")
	s.expectBalancerName(7)

	// It could not skip with the revoked access key, and would not with the first key of the backups.
	s.run(startBackup(7), "skipped: backup")
	s.expectBackups(inS3, before, 0)
	s.backUpNextDay(7)
	s.expectBackups(inS3, before[1:], 1)
}
