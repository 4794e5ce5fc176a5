package hello;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.temporal.activity.ActivityOptions;
import io.temporal.activity.DynamicActivity;
import io.temporal.activity.LocalActivityOptions;
import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowClientOptions;
import io.temporal.common.converter.EncodedValues;
import io.temporal.failure.ApplicationFailure;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.serviceclient.WorkflowServiceStubsOptions;
import io.temporal.testing.WorkflowReplayer;
import io.temporal.worker.WorkerFactory;
import io.temporal.workflow.QueryMethod;
import io.temporal.workflow.Workflow;
import io.temporal.workflow.WorkflowInterface;
import io.temporal.workflow.WorkflowMethod;
import java.io.File;
import java.time.Duration;

/** The worker of tests/replay/program_worker.py, in Java. */
public class Programs {
  static final JsonObject PROGRAMS = JsonParser.parseString(System.getenv("PROGRAMS")).getAsJsonObject();

  @WorkflowInterface
  public interface Program {
    @WorkflowMethod
    void run(String name);

    @QueryMethod
    boolean waits();
  }

  public static class Steps implements Program {
    private boolean waits;

    @Override
    public boolean waits() {
      return waits;
    }

    @Override
    public void run(String name) {
      var minute = Duration.ofMinutes(1);
      var remote = Workflow.newUntypedActivityStub(ActivityOptions.newBuilder().setStartToCloseTimeout(minute).build());
      var local = Workflow.newUntypedLocalActivityStub(
          LocalActivityOptions.newBuilder().setStartToCloseTimeout(minute).build());
      for (JsonElement step : PROGRAMS.getAsJsonArray(name)) {
        switch (step.getAsString()) {
          case "timer" -> Workflow.sleep(1);
          case "sleep-60", "sleep-259200", "sleep-604800" -> {
            waits = true;
            Workflow.sleep(Duration.ofSeconds(Long.parseLong(step.getAsString().substring("sleep-".length()))));
          }
          case "patched-sleep" -> {
            if (Workflow.getVersion("sleep", Workflow.DEFAULT_VERSION, 1) == 1) {
              Workflow.sleep(1_000);
            }
          }
          case "local" -> local.execute("pay", Boolean.class);
          case "patch" -> {
            if (Workflow.getVersion("patch", Workflow.DEFAULT_VERSION, 1) == 1) {
              remote.execute("check", Boolean.class);
            }
          }
          case "random" -> Workflow.newChildWorkflowStub(Program.class).run("empty");
          case "fail" -> throw ApplicationFailure.newFailure("no stock", "Stock");
          case "crash" -> throw new IllegalStateException("bug in the code");
          case "patched-end" -> {
            if (Workflow.getVersion("end", Workflow.DEFAULT_VERSION, 1) == 1) {
              return;
            }
          }
          case "wait" -> {
            waits = true;
            Workflow.await(() -> false);
          }
          default -> remote.execute(step.getAsString(), Boolean.class);
        }
      }
    }
  }

  public static class Effect implements DynamicActivity {
    @Override
    public Object execute(EncodedValues arguments) {
      return new File(System.getenv("EFFECT")).mkdir();
    }
  }

  public static void main(String[] files) {
    for (String file : files) {
      try {
        WorkflowReplayer.replayWorkflowExecution(new File(file), Steps.class);
      } catch (Exception error) {
        System.out.println("BROKEN " + file);
      }
    }
    if (files.length > 0) {
      System.exit(0);
    }
    var service = WorkflowServiceStubs.newServiceStubs(
        WorkflowServiceStubsOptions.newBuilder().setTarget(System.getenv("TEMPORAL_ADDRESS")).build());
    var options = WorkflowClientOptions.newBuilder().setNamespace(System.getenv("TEMPORAL_NAMESPACE")).build();
    var factory = WorkerFactory.newInstance(WorkflowClient.newInstance(service, options));
    var worker = factory.newWorker(System.getenv("QUEUE"));
    worker.registerWorkflowImplementationTypes(Steps.class);
    worker.registerActivitiesImplementations(new Effect());
    factory.start();
  }
}
