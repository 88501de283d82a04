//go:build integration && !portable

package hosts

import (
	"fmt"
	"slices"
	"strings"
)

// startBackup returns the script that runs a host's backup service, and prints what that has logged.
func startBackup(i int) string {
	return fmt.Sprintf(`ssh q%d 'since=@$(date +%%s.%%6N); systemctl start tercet-backup; status=$?
		journalctl --sync; journalctl -o cat -u tercet-backup --since $since; exit $status'`, i)
}

// backUpNextDay runs a host's backup service as if no backup were recent. It leaves backup.env unedited.
func (s *site) backUpNextDay(i int) {
	s.Helper()
	const dropIn = "/run/systemd/system/tercet-backup.service.d"
	s.run(fmt.Sprintf(`ssh q%d 'sed -n "s/--skip-if-recent 6h/--skip-if-recent 1ms/p" /etc/tercet/backup.env >/run/next-day.env
		mkdir %s; printf "[Service]\nEnvironmentFile=/run/next-day.env\n" >%[2]s/next-day.conf; systemctl daemon-reload'`, i, dropIn))
	s.run(startBackup(i), "created backup")
	s.run(fmt.Sprintf("ssh q%d 'rm -r %s; systemctl daemon-reload'", i, dropIn))
}

// backups returns the IDs in a destination, oldest first.
func (s *site) backups(dest string) []string {
	s.Helper()
	return strings.Fields(s.run("set -o pipefail; tercet backup list " + dest + " -o json | jq -r .id"))
}

// expectBackups checks that a destination has exactly the kept backups and a number of newer ones, and returns them all.
func (s *site) expectBackups(dest string, kept []string, added int) []string {
	s.Helper()
	all := s.backups(dest)
	if len(all) != len(kept)+added || !slices.Equal(all[:len(kept)], kept) {
		s.Fatalf("want the backups %q and %d more", kept, added)
	}
	return all
}
