package hostsetup

import (
	"cmp"
	"fmt"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
)

// Every host prunes the shared destination, so the lowest BACKUP_KEEP applies. The directory's value may be stale, if the
// user has raised it on the hosts. A new host therefore starts with keepAll, and then keeps as many backups as it finds,
// until `tercet cluster change --backup-keep` or an edit confirms a number.
const (
	keepVariable = "BACKUP_KEEP"
	keepAll      = 10000
)

// Found is what `tercet backup check` has found in a destination.
type Found struct {
	// Keep is the lowest --keep with which `tercet backup prune` would delete no backup.
	Keep uint `json:"keep"`
}

// settleRetention replaces keepAll. found is nil if the destination could not be read.
func (h *Host) settleRetention(b *bundle.Bundle, found *Found, r *record) error {
	wanted := cmp.Or(b.Install.Backup.Keep, bundle.KeepDefault)
	confirm := shell.Code("tercet cluster change DIR --backup-keep N")
	if found == nil {
		h.note("this host deletes no backups until you confirm their number with %s", confirm)
		return nil
	}
	if found.Keep > wanted {
		h.note("WARNING: the destination has %d backups, and the bundle says to keep %d. This host keeps %[1]d, also if the others "+
			"keep more, until you confirm a number with %[3]s", found.Keep, wanted, confirm)
	}
	text, err := userfile.Read(h.path(environmentName))
	if err != nil {
		return err
	}
	return h.rewrite(h.path(environmentName), setVariable(string(text), keepVariable, fmt.Sprint(max(wanted, found.Keep))), r)
}
