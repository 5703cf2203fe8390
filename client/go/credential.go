package kvnode

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const tokenFileAgeMax = time.Second

// login is a token, with the CAs of the credential that it came in. docs/design/secret-format.md has the format.
type login struct {
	token       string
	authorities *x509.CertPool
}

// parseLogin reads a token or a credential. No error repeats any part of it.
func parseLogin(text string) (login, error) {
	// Editors add byte order marks, and Docker's environment files keep quotes.
	text = strings.Trim(text, "\ufeff \t\r\n\"'")
	switch {
	case strings.Contains(text, "kvnode-secret-"):
		return login{}, errors.New("it is the ring's secret")
	case text == "" || strings.IndexFunc(text, func(c rune) bool { return c < '!' || c > '~' }) >= 0:
		return login{}, errors.New("it is empty, or is not one word of ASCII")
	case !strings.Contains(text, "kvnode-credential-"):
		return login{token: text}, nil
	}
	fields := strings.Split(text, ".")
	fields, checksum := fields[:len(fields)-1], fields[len(fields)-1]
	if len(fields) < 3 || checksum != fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(strings.Join(fields, ".")))) {
		return login{}, errors.New("the credential is incomplete or was changed")
	}
	if fields[0] != "kvnode-credential-1" {
		return login{}, errors.New("the credential needs a newer version of this client")
	}
	parsed := login{token: fields[1], authorities: x509.NewCertPool()}
	for _, field := range fields[2:] {
		der, err := base64.RawURLEncoding.DecodeString(field)
		if err != nil {
			return login{}, err
		}
		authority, err := x509.ParseCertificate(der)
		if err != nil {
			return login{}, err
		}
		parsed.authorities.AddCert(authority)
	}
	return parsed, nil
}

func readLogin(path string) (login, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return login{}, err
	}
	// Windows PowerShell redirects output into files of UTF-16.
	if text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text); err != nil {
		return login{}, err
	}
	return parseLogin(string(text))
}

// identity is how a client proves who it is, and whom it trusts.
type identity struct {
	tls *tls.Config
	// The file that the login follows, if any.
	path string

	mutex  sync.Mutex
	login  login
	readAt time.Time
}

func newIdentity(config Config) (id *identity, err error) {
	id = &identity{tls: config.TLS.Clone()}
	switch {
	case config.Token != "" && config.TokenFile != "":
		err = errors.New("both Token and TokenFile are set")
	case config.Token != "":
		id.login, err = parseLogin(config.Token)
	case config.TokenFile != "":
		id.login, err = readLogin(config.TokenFile)
		// A pipe can be read only once.
		if info, statErr := os.Stat(config.TokenFile); err == nil && statErr == nil && info.Mode().IsRegular() {
			id.path, err = filepath.Abs(config.TokenFile)
		}
	}
	if err != nil {
		return nil, notApplied(nil, codeSettingInvalid, "the token is unusable", err.Error(),
			"pass the whole output of 'kvnode user add' as either Token or TokenFile")
	}
	return id, nil
}

// current returns a login that is at most so old. The last one stays in use while its file is missing or incomplete.
func (id *identity) current(ageMax time.Duration) login {
	id.mutex.Lock()
	defer id.mutex.Unlock()
	if id.path != "" && time.Since(id.readAt) >= ageMax {
		if read, err := readLogin(id.path); err == nil {
			id.login = read
		}
		id.readAt = time.Now()
	}
	return id.login
}

func (id *identity) usesTLS() bool {
	return id.tls != nil || id.current(tokenFileAgeMax).authorities != nil
}

// tlsConfig returns the settings for a new connection.
func (id *identity) tlsConfig(host string) *tls.Config {
	config := id.tls.Clone()
	if config == nil {
		config = &tls.Config{}
	}
	if config.ServerName == "" {
		config.ServerName = host
	}
	authorities := id.current(0).authorities
	if authorities == nil {
		return config
	}
	// The second name asks for the certificate from the secret, if the node has several.
	config.NextProtos = []string{"h2", "kvnode-secret"}
	// A secret issues server certificates only to its ring's nodes, so their names do not matter.
	// Go can leave out the check of the name only by replacing its whole verification.
	config.InsecureSkipVerify = true
	verifyMore := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		options := x509.VerifyOptions{Roots: authorities, Intermediates: x509.NewCertPool()}
		for _, intermediate := range state.PeerCertificates[1:] {
			options.Intermediates.AddCert(intermediate)
		}
		_, err := state.PeerCertificates[0].Verify(options)
		if err != nil && config.RootCAs != nil {
			options.Roots, options.DNSName = config.RootCAs, config.ServerName
			_, err = state.PeerCertificates[0].Verify(options)
		}
		if err == nil && verifyMore != nil {
			return verifyMore(state)
		}
		return err
	}
	return config
}

// tlsRefusal explains why the client has refused a node. It returns nil if the connection merely broke.
func tlsRefusal(address string, err error) *Error {
	var invalid x509.CertificateInvalidError
	var code, fix string
	switch {
	case errors.As(err, &x509.UnknownAuthorityError{}):
		code, fix = codeAuthorityUnknown, "pass a current credential, or the ring's CA in TLS.RootCAs"
	case errors.As(err, &x509.HostnameError{}):
		code, fix = codeCertificateName, "connect by a name or an address that the node's certificate contains"
	case errors.As(err, &tls.RecordHeaderError{}):
		code, fix = codeTLSNotSpoken, "start the node with a secret or certificates, or connect to it with http://"
	case errors.As(err, &invalid):
		code, fix = codeTLSFailed, "check the node's certificate, and this machine's clock"
	default:
		return nil
	}
	refusal := notApplied(ErrAccessDenied, code, "no secure connection to "+address, err.Error(), fix)
	refusal.isTransient = true
	return refusal
}
