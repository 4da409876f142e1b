// The login form. The requested page opens afterwards.
import { Field } from "../components/basics.js";
import { Failure } from "../components/failure.js";
import { Brand } from "../components/sidebar.js";
import { logIn } from "../lib/api.js";
import { html, useEffect, useRef } from "../lib/preact.js";
import { useSubmit } from "../lib/requests.js";

export function Login() {
  const { submit, busy, error } = useSubmit(({ user, password }) => logIn(user, password));
  const first = useRef();
  useEffect(() => {
    document.title = "Log in · Plait";
    first.current.focus();
  }, []);
  return html`
    <form class="card stack login" method="post" aria-label="Log in" onSubmit=${submit}>
      <${Brand} />
      <p class="muted">Log in as a user of this broker.</p>
      <${Field} name="User"><input ref=${first} name="user" autocomplete="username" required /><//>
      <${Field} name="Password">
        <input name="password" type="password" autocomplete="current-password" required />
      <//>
      <${Failure} error=${error} />
      <button class="primary" disabled=${busy}>Log in</button>
    </form>
  `;
}
