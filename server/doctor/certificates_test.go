package doctor

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
)

func TestCertificateTrouble(t *testing.T) {
	with := func(metric string) *Facts { return facts(t, "tercet_raft_stalled 0", metric) }
	rejected := func(err error, given ...string) *Facts {
		return &Facts{givenURLs: given, FailedURLs: map[string]error{"https://q2": &tls.CertificateVerificationError{Err: err}}}
	}
	const expiry = "tercet_certificate_file_expiry_timestamp_seconds"
	for _, c := range []struct {
		facts *Facts
		want  string
	}{
		{with(`tercet_certificate_file_unusable{setting="tls-cert",error="mismatch"} 1`), "fail n2 cannot use the certificate in --tls-cert: mismatch"},
		{with(expiry + `{setting="tls-cert"} 1700000000`), "fail a certificate in --tls-cert of n2 expired"},
		{with(expiry + `{setting="peer-tls-ca"} 1800090000`), "warn a certificate in --peer-tls-ca of n2 expires"},
		{rejected(x509.CertificateInvalidError{Reason: x509.Expired}), "fail clients reject"},
		{rejected(x509.UnknownAuthorityError{}, "https://q2"), "fail clients reject"},
		{rejected(x509.UnknownAuthorityError{}, "https://proxy"), "certificates ok"},
	} {
		if got := run(c.facts, check{name: "certificates", run: checkCertificates}); len(got) != 1 || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("got %v, want %q", got, c.want)
		}
	}
}
