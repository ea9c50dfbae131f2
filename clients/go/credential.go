package sidelock

import (
	"os"
	"strings"
	"unicode"
)

// credential is the source of the API token. The file takes precedence.
type credential struct{ tokenFile, apiToken string }

// credential prefers a field that the app has set to one that New has taken from the environment.
func (c *Client) credential() credential {
	isTokenStated := c.APIToken != "" && c.APIToken != c.fromEnvironment.apiToken
	if c.TokenFile == "" || isTokenStated && c.TokenFile == c.fromEnvironment.tokenFile {
		return credential{apiToken: c.APIToken}
	}
	return credential{tokenFile: c.TokenFile}
}

// token is empty if the client has none.
func (s *sidecar) token() (string, error) {
	token, err := s.apiToken, error(nil)
	if s.tokenFile != "" {
		token, err = s.readTokenFile()
	}
	if token = strings.TrimSpace(token); strings.ContainsFunc(token, unicode.IsControl) {
		return "", &LockError{Code: CodeUnauthorized, Detail: "the API token contains a control character, such as a line break"}
	}
	return token, err
}

// readTokenFile returns the last token if the process is out of files, because a renewal needs no other file.
func (s *sidecar) readTokenFile() (string, error) {
	token, err := os.ReadFile(s.tokenFile)
	switch last := s.lastToken.Load(); {
	case err == nil:
		s.lastToken.Store(&token)
		return string(token), nil
	case !isOutOfFiles(err):
		return "", &LockError{Code: CodeUnauthorized, Detail: "cannot read the token file: " + err.Error()}
	case last != nil:
		return string(*last), nil
	}
	return "", s.unreachable(err)
}
