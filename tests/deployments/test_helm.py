"""The chart, packaged as for a release, with its defaults and with values.yaml of this folder."""
import json
import os
import pty
import re
import subprocess
import unittest
from pathlib import Path

import yaml

from support import (DEPLOY, NOBODY, NOT_ROOT, PATIENCE_SECONDS, REMOTE_HOST, VERSION,
                     CommandFailed, DeploymentTest, Endpoint, Postgres, Process, free_port, run)

CHART = DEPLOY / "helm/inboxd"
VALUES = Path(__file__).with_name("values.yaml")
ALL_OPTIONS = f"--values={VALUES}"
OPENSHIFT = "--api-versions=security.openshift.io/v1"
TOKEN = "0123456789abcdef"


def pod_of(workload):
    return workload["spec"]["template"]["spec"]


def files_of(volume, objects, secrets):
    """The names and texts of the files that the kubelet puts into a volume."""
    if "configMap" in volume:
        return objects["ConfigMap", volume["configMap"]["name"]]["data"]
    if "secret" in volume:
        return secrets[volume["secret"]["secretName"]]
    sources = [source["secret"] for source in volume["projected"]["sources"]]
    return {item["path"]: secrets[source["name"]][item["key"]]
            for source in sources if source["name"] in secrets or not source.get("optional")
            for item in source["items"]}


class Helm(DeploymentTest):
    def setUp(self):
        super().setUp()
        run("helm", "package", CHART, "--destination", self.folder)
        [self.chart] = self.folder.glob("*.tgz")

    def render(self, *flags, release="inboxd"):
        return self.render_chart(self.chart, *flags, release=release)

    def render_chart(self, chart, *flags, release="inboxd"):
        """The objects by kind and name."""
        text = run("helm", "template", release, chart, "--namespace=shop", *flags)
        return {(item["kind"], item["metadata"]["name"]): item
                for item in yaml.safe_load_all(text) if item}

    def resolve(self, objects, workload, secrets):
        """The command and the environment that the kubelet gives to a pod's container."""
        pod = pod_of(objects[workload])
        self.assertIn(("ServiceAccount", pod["serviceAccountName"]), objects)
        [container], environment, files = pod["containers"], {}, {}
        for source in container["envFrom"]:
            environment |= secrets[source["secretRef"]["name"]]
        for variable in container["env"]:
            environment[variable["name"]] = variable["value"]
        for mount in container["volumeMounts"]:
            [volume] = [volume for volume in pod["volumes"] if volume["name"] == mount["name"]]
            data = files_of(volume, objects, secrets)
            files |= {f"{mount['mountPath']}/{name}": text for name, text in data.items()}
        return self.container(container["args"], environment, files)

    def install(self, objects, secrets):
        """Like `helm install --wait`, this needs a ready service before it runs the Job."""
        deployment = "Deployment", "inboxd"
        [container] = pod_of(objects[deployment])["containers"]
        [port] = container["ports"]
        service = self.publish(port["containerPort"], *self.resolve(objects, deployment, secrets))
        for probe in container["livenessProbe"], container["readinessProbe"]:
            self.assertEqual(probe["httpGet"]["port"], port["name"])
            self.assertGreaterEqual(probe["timeoutSeconds"], 5)
            service.wait_for(
                lambda: service.request(probe["httpGet"]["path"], host=REMOTE_HOST)[0] == 200)
        job = "Job", "inboxd-init"
        return service, job in objects and self.complete(*self.resolve(objects, job, secrets))

    def test_the_defaults_work_with_a_secret_that_has_only_the_url(self):
        postgres = Postgres(self)
        secrets = {"inboxd": {"DATABASE_URL": postgres.create_roles()}}
        service, _ = self.install(self.render(), secrets)
        self.assert_web_ui(service)
        self.assert_deduplicates(postgres)
        self.assertEqual(service.request("/", host=REMOTE_HOST)[0], 403)

    def test_the_service_raises_no_alarm_while_it_waits_for_the_job(self):
        webhook = Endpoint(self)
        secrets = {"inboxd": {"DATABASE_URL": Postgres(self).create_roles(),
                              "INBOXD_WEBHOOK__URL": webhook.url}}
        command, environment = self.resolve(self.render(), ("Deployment", "inboxd"), secrets)
        self.publish(8087, command, environment).wait_for(lambda: webhook.bodies)
        self.assertEqual([json.loads(body)["status"] for body in webhook.bodies], ["healthy"])

    def job_for(self, url: str) -> tuple[list[str | Path], dict[str, str]]:
        secrets = {"inboxd": {"DATABASE_URL": url}}
        return self.resolve(self.render(), ("Job", "inboxd-init"), secrets)

    def test_the_job_waits_for_a_database_that_begins_to_listen_late(self) -> None:
        postgres = Postgres(self)
        url = postgres.create_roles()
        postgres.stop()
        job = Process(self, *self.job_for(url))
        job.wait_for(lambda: "Connection refused" in job.log.read_text())

        Process(self, postgres.process.args[2:], {})
        self.assertEqual(job.process.wait(PATIENCE_SECONDS), 0, job.log.read_text())
        self.assert_deduplicates(postgres)

    def test_the_jobs_command_waits_neither_at_a_terminal_nor_after_a_refused_login(self) -> None:
        postgres = Postgres(self)
        url = postgres.create_roles()
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        self.addCleanup(os.close, terminal)
        for wrong_url, stdin, error in [
            (url.replace(str(postgres.port), str(free_port())), terminal, "Connection refused"),
            (url.replace("secret", "wrong"), subprocess.DEVNULL, "password authentication failed"),
        ]:
            command, environment = self.job_for(wrong_url)
            with self.assertRaisesRegex(CommandFailed, error) as failure:
                run(*command, env=environment, cwd=self.folder, stdin=stdin, **NOT_ROOT)
            self.assertNotIn("Trying again", str(failure.exception))

    def test_arguments_variables_volumes_and_a_secret_key_reach_the_program(self):
        postgres = Postgres(self)
        service, output = self.install(self.render(ALL_OPTIONS), {
            "orders-app": {"uri": postgres.create_roles(), "INBOXD_RETENTION": "must not be read"},
            "tokens": {"INBOXD_READ_TOKEN": TOKEN},
            "token-files": {"admin": TOKEN.upper()},
        })
        self.assert_web_ui(service, "order_events", token=TOKEN, host=REMOTE_HOST)
        self.assert_deduplicates(postgres, "order_events", role="inbox_consumer")
        self.assertIn("7 * * * *", service.log.read_text())
        [inbox] = json.loads(output)["status"]["inboxes"]
        self.assertLessEqual(inbox["runway_seconds"], 4 * 86400)
        self.assertEqual(service.request("/v1/runs", TOKEN, method="POST")[0], 403)
        self.assertLess(service.request("/v1/runs", TOKEN.upper(), method="POST")[0], 300)

    def test_a_secret_key_wins_against_the_database_url_of_an_applications_secret(self):
        ours, applications = Postgres(self), Postgres(self)
        secrets = {"inboxd": {"uri": ours.create_roles()},
                   "app": {"DATABASE_URL": applications.create_roles()}}
        flags = ["--set=secretKey=uri", "--set=extraEnvFrom[0].secretRef.name=app"]
        self.install(self.render(*flags), secrets)
        self.assert_deduplicates(ours)
        self.assertEqual(applications.sql("select to_regclass('inbox')"), "")

        # In extraEnv, the variable is meant for inboxd, which refuses it beside the secret key.
        variable = {"name": "DATABASE_URL", "value": secrets["app"]["DATABASE_URL"]}
        objects = self.render(*flags, f"--set-json=extraEnv={json.dumps([variable])}")
        job = "Job", "inboxd-init"
        [container] = pod_of(objects[job])["containers"]
        self.assertEqual([one for one in container["env"] if one["name"] == "DATABASE_URL"],
                         [variable])
        with self.assertRaisesRegex(CommandFailed, "DATABASE_URL and database.file"):
            self.complete(*self.resolve(objects, job, secrets))

    def test_one_service_keeps_several_databases_whose_urls_are_in_secrets(self):
        servers = Postgres(self), Postgres(self)
        databases = [{"name": "shard_1", "secret": "one"},
                     {"name": "shard_2", "secret": "two", "secretKey": "uri"}]
        objects = self.render("--set=secret=", f"--set-json=databases={json.dumps(databases)}")
        service, _ = self.install(objects, {"one": {"DATABASE_URL": servers[0].create_roles()},
                                            "two": {"uri": servers[1].create_roles()}})
        service.wait_for(lambda: "No problems in 2 databases" in service.request("/")[1])
        for postgres in servers:
            self.assert_deduplicates(postgres)

    def test_a_missing_secret_fails_only_its_database(self):
        databases = [{"name": "shard_1", "secret": "one"}, {"name": "shard_2", "secret": "missing"}]
        objects = self.render("--set=secret=", f"--set-json=databases={json.dumps(databases)}")
        service, _ = self.install(objects, {"one": {"DATABASE_URL": Postgres(self).create_roles()}})
        service.wait_for(lambda: service.request("/databases/shard_1/healthz")[0] == 200)
        self.assertEqual(service.request("/databases/shard_2/healthz")[0], 503)

    def pods_with_client_key(self):
        """The pods of the service and the Job, with the example from the chart's values."""
        example = re.findall(r"^#   (extraVolume.*)", (CHART / "values.yaml").read_text(), re.M)
        self.path("example.yaml").write_text("\n".join(example))
        objects = self.render("--values", self.path("example.yaml"))
        return [pod_of(objects["Deployment", "inboxd"]), pod_of(objects["Job", "inboxd-init"])]

    def test_a_client_key_is_mounted_for_the_group_of_the_pod_alone(self):
        for pod in self.pods_with_client_key():
            self.assertEqual(pod["securityContext"]["fsGroup"], 65532)
            self.assertEqual(pod["volumes"][-1]["secret"]["defaultMode"], 0o440)

    @unittest.skipUnless(os.geteuid() == 0, "a mounted key belongs to root")
    def test_the_user_of_the_pod_logs_in_with_a_mounted_client_key(self):
        _, pod = self.pods_with_client_key()
        context, postgres = pod["securityContext"], Postgres(self)
        postgres.create_roles()
        for name in "server", "tls":
            run("openssl", "req", "-x509", "-newkey=ed25519", "-nodes", "-subj=/CN=inboxd",
                "-keyout", f"{name}.key", "-out", f"{name}.crt", cwd=self.folder, **NOT_ROOT)
        self.path(f"data-{postgres.port}/pg_hba.conf").write_text(
            "local all all trust\nhostssl all all all cert")
        postgres.sql(f"""alter system set ssl_cert_file = '../server.crt';
            alter system set ssl_key_file = '../server.key';
            alter system set ssl_ca_file = '../tls.crt';
            alter system set ssl = on; select pg_reload_conf()""")
        postgres.wait_for(lambda: postgres.sql("show ssl") == "on")

        # The kubelet gives a Secret's files to root, and to the fsGroup if there is one.
        for name in "tls.crt", "tls.key":
            os.chown(self.path(name), 0, context.get("fsGroup", 0))
            self.path(name).chmod(pod["volumes"][-1]["secret"]["defaultMode"])
        self.folder.chmod(0o755)
        url = f"postgres://inboxd@{postgres.address}/postgres?sslcert=tls.crt&sslkey=tls.key"
        command, environment = self.container(["init"], {"DATABASE_URL": url})
        run(*command, env=environment, cwd=self.folder, user=context["runAsUser"], group=NOBODY,
            extra_groups=[context["fsGroup"]])
        self.assert_deduplicates(postgres)

    def test_the_chart_and_its_objects_are_valid(self):
        objects = []
        databases = json.dumps([{"name": "shard_1", "secret": "one"}])
        for flags in [], [ALL_OPTIONS], [f"--set-json=databases={databases}"]:
            run("helm", "lint", "--strict", self.chart, *flags)
            objects += self.render(*flags).values()
        # The validator does not know the types of the Prometheus operator.
        known = [item for item in objects if "coreos" not in item["apiVersion"]]
        self.path("objects.yaml").write_text(yaml.safe_dump_all(known))
        run("kubernetes-validate", "--strict", "--quiet", self.path("objects.yaml"))

    def test_the_user_and_the_group_of_the_pod_can_each_be_replaced_or_left_out(self) -> None:
        for flags, ids in [
            ([], {"runAsUser": 65532, "fsGroup": 65532}),
            (["--set=podSecurityContext.runAsUser=null"], {"fsGroup": 65532}),
            (["--set=podSecurityContext.fsGroup=0"], {"runAsUser": 65532, "fsGroup": 0}),
            ([OPENSHIFT], {}),
            ([OPENSHIFT, "--set=podSecurityContext.runAsUser=65532"], {"runAsUser": 65532}),
        ]:
            pod = pod_of(self.render(*flags)["Job", "inboxd-init"])
            others = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
            self.assertEqual(pod["securityContext"], ids | others)

        without_others = [f"--set=podSecurityContext.{key}=null" for key in others]
        pod = pod_of(self.render(*without_others)["Job", "inboxd-init"])
        self.assertEqual(pod["securityContext"], {"runAsUser": 65532, "fsGroup": 65532})

    def test_an_update_adds_no_replica(self):
        strategy = self.render()["Deployment", "inboxd"]["spec"]["strategy"]
        self.assertEqual(strategy["rollingUpdate"], {"maxSurge": 0, "maxUnavailable": 1})

    def test_subcharts_share_no_name_with_their_parent_or_with_each_other(self):
        aliases = ["inboxd", "billingInbox"]
        self.path("parent/Chart.yaml").write_text(yaml.safe_dump({
            "apiVersion": "v2", "name": "parent", "version": "1.0.0",
            "dependencies": [{"name": "inboxd", "version": VERSION, "alias": alias}
                             for alias in aliases]}))
        options = yaml.safe_load(VALUES.read_text()) | {"serviceAccount": {}}
        self.path("parent/values.yaml").write_text(json.dumps(dict.fromkeys(aliases, options)))
        self.chart.rename(self.path(f"parent/charts/{self.chart.name}"))
        count = len(self.render_chart(CHART, ALL_OPTIONS))

        for release in "shop", "inboxd", "s" * 53:
            objects = self.render_chart(self.path("parent"), OPENSHIFT, release=release)
            self.assertEqual(len(objects), 2 * count)
            for (kind, name), item in objects.items():
                self.assertNotIn(name, [release, f"{release}-init"])
                self.assertRegex(name, r"^[a-z-]{1,63}$")
                if kind in ("Deployment", "Job"):
                    own, pod = name.removesuffix("-init"), pod_of(item)
                    self.assertEqual(pod["serviceAccountName"], own)
                    self.assertEqual(pod["volumes"][0]["configMap"]["name"], own)
                    self.assertEqual(set(pod["securityContext"]),
                                     {"runAsNonRoot", "seccompProfile"})
                if kind == "Service":
                    self.assertEqual(item["spec"]["selector"]["app.kubernetes.io/instance"], name)

    def test_the_job_gives_up_before_helm_does_and_is_removed_after_a_day(self):
        spec = self.render()["Job", "inboxd-init"]["spec"]
        del spec["template"]
        self.assertEqual(spec, {"backoffLimit": 2, "ttlSecondsAfterFinished": 86400})

    def test_a_variable_in_extra_env_replaces_the_address_of_the_image(self):
        variable = {"name": "INBOXD_HTTP__LISTEN", "value": "[::]:8087"}
        objects = self.render(f"--set-json=extraEnv={json.dumps([variable])}")
        _, environment = self.resolve(objects, ("Deployment", "inboxd"), {"inboxd": {}})
        self.assertEqual(environment["INBOXD_HTTP__LISTEN"], "[::]:8087")

    def test_the_chart_has_the_version_of_the_program(self):
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual([chart["version"], chart["appVersion"]], [VERSION, VERSION])

    def test_a_released_chart_deploys_the_image_of_its_tag_whatever_its_source_says(self):
        run(DEPLOY / "prepare-release", "chart", "9.8.7", "example.org/inboxd", cwd=self.folder)
        objects = self.render_chart(self.folder / "inboxd-9.8.7.tgz")
        images = [pod_of(item)["containers"][0]["image"]
                  for (kind, _), item in objects.items() if kind in ("Deployment", "Job")]
        self.assertEqual(images, ["example.org/inboxd:9.8.7"] * 2)

    def test_the_service_and_the_job_both_get_the_options_for_pods(self):
        objects, values = self.render(ALL_OPTIONS), yaml.safe_load(VALUES.read_text())
        for workload, mesh in [(objects["Deployment", "inboxd"], "on"),
                               (objects["Job", "inboxd-init"], "off")]:
            pod, metadata = pod_of(workload), workload["spec"]["template"]["metadata"]
            for key in ("nodeSelector", "tolerations", "affinity", "topologySpreadConstraints",
                        "priorityClassName"):
                self.assertEqual(pod[key], values[key])
            [sidecar] = values["sidecars"]
            self.assertEqual(pod["initContainers"], [sidecar | {"restartPolicy": "Always"}])
            self.assertNotIn("runAsUser", pod["securityContext"])
            self.assertNotIn("fsGroup", pod["securityContext"])
            self.assertEqual(metadata["annotations"]["mesh"], mesh)
            self.assertEqual(metadata["labels"]["database"], "client")

    def test_each_object_has_the_common_metadata_and_its_own(self):
        values = yaml.safe_load(VALUES.read_text())
        for (kind, _), item in self.render(ALL_OPTIONS).items():
            own = values.get(kind[0].lower() + kind[1:], {})
            for key in "labels", "annotations":
                expected = values[f"common{key.title()}"] | own.get(key, {})
                self.assertLessEqual(expected.items(), item["metadata"][key].items())

    def test_the_host_leads_to_the_service_and_not_to_the_job(self):
        objects, reached = self.render(ALL_OPTIONS), []
        for rule in objects["Ingress", "inboxd"]["spec"]["rules"]:
            backend = rule["http"]["paths"][0]["backend"]["service"]
            service = objects["Service", backend["name"]]["spec"]
            self.assertEqual(backend["port"]["name"], service["ports"][0]["name"])
            for (kind, name), item in objects.items():
                if kind in ("Deployment", "Job"):
                    labels = item["spec"]["template"]["metadata"]["labels"]
                    if service["selector"].items() <= labels.items():
                        reached.append((rule["host"], name))
        self.assertEqual(reached, [("inboxd.example.org", "inboxd")])

    def test_the_alerts_keep_the_releases_apart(self):
        names = ["inboxd-orders", "inboxd-billing"]
        for name in names:
            rules = self.render(ALL_OPTIONS, release=name)["PrometheusRule", name]["spec"]
            self.path(name).write_text(yaml.safe_dump(rules))
        orders = 'namespace="shop",job="inboxd-orders"'
        series = [f"inboxd_build_info{{{orders}}}", f'inboxd_status{{{orders},status="failing"}}',
                  'inboxd_status{namespace="shop",job="other",status="failing"}']
        alerts = ['{alertname="InboxdDown",job="inboxd-billing"}',
                  '{alertname="InboxdFailing",job="inboxd-orders"}']
        self.path("test.yaml").write_text(yaml.safe_dump({"rule_files": names, "tests": [{
            "interval": "1m",
            "input_series": [{"series": name, "values": "1+0x30"} for name in series],
            "promql_expr_test": [{
                "expr": "count by (alertname, job) (ALERTS)", "eval_time": "30m",
                "exp_samples": [{"labels": labels, "value": 1} for labels in alerts]}]}]}))
        run("promtool", "test", "rules", self.path("test.yaml"))

    def test_the_job_and_the_account_can_be_left_out(self):
        objects = self.render("--set=init.enabled=false,serviceAccount.create=false")
        self.assertEqual({kind for kind, _ in objects}, {"ConfigMap", "Deployment", "Service"})
        pod = pod_of(objects["Deployment", "inboxd"])
        self.assertEqual(pod["serviceAccountName"], "default")

    def test_the_notes_name_objects_that_exist(self):
        output = run("helm", "install", "inboxd", self.chart, "--dry-run=client", ALL_OPTIONS)
        named = re.findall(r"kubectl .* (\w+)/(\S+)", output.split("NOTES:")[1])
        self.assertEqual(len(named), 2)
        self.assertLess({(kind.title(), name) for kind, name in named},
                        set(self.render(ALL_OPTIONS)))

    def test_wrong_values_are_refused_by_name(self):
        database = {"name": "orders", "secret": "orders"}
        for values, error in [
            ({"toleration": []}, "'toleration' not allowed"),
            ({"replicas": "two"}, "/replicas"),
            ({"databases": [{"name": "orders"}]}, "missing property 'secret'"),
            ({"databases": [database | {"name": "my-orders"}]}, "/databases/0/name"),
            ({"databases": [database, database]}, "two databases are named orders"),
            ({"ingress": {"enabled": True}}, "needs ingress.host"),
        ]:
            self.path("wrong.json").write_text(json.dumps(values))
            with self.subTest(values), self.assertRaisesRegex(CommandFailed, error):
                self.render("--values", self.path("wrong.json"))
