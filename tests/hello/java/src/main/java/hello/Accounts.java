package hello;

import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowClientOptions;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.serviceclient.WorkflowServiceStubsOptions;
import io.temporal.worker.WorkerFactory;
import io.temporal.workflow.QueryMethod;
import io.temporal.workflow.SignalMethod;
import io.temporal.workflow.UpdateMethod;
import io.temporal.workflow.Workflow;
import io.temporal.workflow.WorkflowInterface;
import io.temporal.workflow.WorkflowMethod;
import java.util.ArrayList;
import java.util.List;

/** A worker for accounts, which runs until it is killed. EVERSPAN_ADDRESS names the server. */
public final class Accounts {
  @WorkflowInterface
  public interface Account {
    @WorkflowMethod
    List<Integer> run();

    @SignalMethod
    void deposit(int amount);

    @UpdateMethod
    List<Integer> pay(int amount);

    @QueryMethod
    List<Integer> deposits();
  }

  /** Collects deposits until one is 0. */
  public static final class AccountImpl implements Account {
    private final List<Integer> deposits = new ArrayList<>();

    @Override
    public List<Integer> run() {
      Workflow.await(() -> deposits.contains(0));
      return deposits;
    }

    @Override
    public void deposit(int amount) {
      deposits.add(amount);
    }

    @Override
    public List<Integer> pay(int amount) {
      deposits.add(amount);
      return deposits;
    }

    @Override
    public List<Integer> deposits() {
      return deposits;
    }
  }

  public static void main(String[] arguments) {
    String address = System.getenv("EVERSPAN_ADDRESS");
    WorkflowServiceStubs service =
        WorkflowServiceStubs.newServiceStubs(
            WorkflowServiceStubsOptions.newBuilder().setTarget(address).build());
    WorkflowClientOptions options = WorkflowClientOptions.newBuilder().setIdentity("worker").build();
    WorkerFactory factory = WorkerFactory.newInstance(WorkflowClient.newInstance(service, options));
    factory.newWorker("accounts").registerWorkflowImplementationTypes(AccountImpl.class);
    factory.start();
  }

  private Accounts() {}
}
