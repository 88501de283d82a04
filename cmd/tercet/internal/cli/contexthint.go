package cli

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
)

// contextNote says which cluster a command uses, if the user has a choice and the command line does not show it.
func (c *Connection) contextNote(name string, all *Contexts) string {
	switch {
	case c.context != "" || len(all.ByName) == 0:
		return ""
	case name == "":
		return "no current context: using the local cluster"
	}
	return "using context " + name
}

// hintAtContext sets the hint of a request that failed for lack of the CA or the token of the context that --server deselected.
// Only the user knows whether that server belongs to the context's cluster.
func (c *Connection) hintAtContext(a *App, failure error) {
	answer, ok := errors.AsType[*api.Error](failure)
	if !ok || !c.deselectsContext() {
		return
	}
	all, err := a.LoadContexts()
	if err != nil {
		return
	}
	name := a.DefaultContext(all)
	unused := all.ByName[name]
	hint := fmt.Sprintf("context %s does not apply with --server or TERCET_SERVER. If this is a node of its cluster, add %s",
		name, shell.Code("--context %s", name))
	envToken, _ := a.Getenv("TERCET_TOKEN")
	switch {
	case errors.As(answer, new(*tls.CertificateVerificationError)) && !errors.As(answer, new(x509.CertificateInvalidError)) &&
		c.ca == "" && unused.CA != "":
		answer.Hint = hint + ", or for its CA alone " + shell.Code("--ca %s", userfile.ExpandHome(unused.CA, a.Getenv))
	case answer.Status == http.StatusUnauthorized && c.tokenFile == "" && envToken == "" && unused.TokenFile != "":
		answer.Hint = hint + "; otherwise pass a token with --token-file"
	}
}
